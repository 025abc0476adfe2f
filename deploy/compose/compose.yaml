# Three nodes, Prometheus and Grafana. deploy/README.md explains how to use them.
name: rondache

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-image: &image
  image: rondache:0.4.0
  pull_policy: never
  # Existing volumes belong to this user. The group may write to new ones.
  user: "10001:0"

services:
  # Makes the clients' password and the nodes' secret at the first start.
  secrets:
    <<: [*confined, *image]
    build:
      context: ../..
      dockerfile: deploy/image/Dockerfile
    command:
      - sh
      - -ec
      - umask 077; for name in password cluster-secret; do test -s $$name || rondache secret >$$name; done
    healthcheck: { disable: true }
    network_mode: none
    volumes: ["secrets:/data"]

  rondache:
    <<: [*confined, *image]
    depends_on:
      secrets: { condition: service_completed_successfully }
    deploy:
      replicas: 3
    environment:
      RONDACHE_JOIN: rondache
      RONDACHE_EXPECT_NODES: ${EXPECT_NODES:-2}
      RONDACHE_MAXMEMORY: ${MAXMEMORY:-256mb}
      # With SENTINEL_PORT=26379, containers of this network find a node by Sentinel's protocol.
      RONDACHE_SENTINEL_PORT: ${SENTINEL_PORT:-0}
      RONDACHE_SENTINEL_NAME: ${SENTINEL_NAME:-mymaster}
      RONDACHE_REQUIREPASS_FILE: /secrets/password
      RONDACHE_CLUSTER_SECRET_FILE: /secrets/cluster-secret
      # Add any further setting of docs/configuration.md here, such as RONDACHE_WRITE_ACKS: 1.
    # Each node gets free ports of the host, for clients and for the console: see `docker compose ps`.
    ports: ["127.0.0.1::6379", "127.0.0.1::8379"]
    restart: unless-stopped
    # A node first hands its keys to the others.
    stop_grace_period: 2m
    volumes: ["secrets:/secrets:ro"]

  prometheus:
    <<: *confined
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/rondache.json
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped
    volumes:
      - ./grafana.yaml:/etc/grafana/provisioning/datasources/prometheus.yaml:ro
      - ../monitoring/dashboard.json:/etc/grafana/rondache.json:ro

volumes:
  secrets:
  prometheus:
