apiVersion: v2
name: rondache
description: A distributed cache that protects a database. It speaks the Redis protocol.
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.27.0-0"
keywords: [cache, redis]
annotations:
  licenses: Apache-2.0
