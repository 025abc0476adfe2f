global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  # The name has one address for each node, so new nodes are found.
  - job_name: rondache
    dns_sd_configs:
      - { names: [rondache], type: A, port: 8379, refresh_interval: 5s }
