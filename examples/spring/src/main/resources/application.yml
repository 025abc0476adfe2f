spring:
  data.redis:
    host: 127.0.0.1 # a load balancer or a Kubernetes Service
    port: 6379
    timeout: 6s # above the nodes' request-deadline; the default is a minute
  cache.redis.time-to-live: 10m # by default values never expire
---
spring:
  config.activate.on-profile: cluster
  data.redis:
    cluster.nodes: 127.0.0.1:7379,127.0.0.1:7380,127.0.0.1:7381 # main ports + 1000
    lettuce.cluster.refresh:
      period: 5s
      adaptive: true # for Boot 3.5
---
# The rest is only for this example.
server.address: 127.0.0.1
spring.security.user:
  name: ada
  password: lovelace
