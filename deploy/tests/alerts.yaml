# For `promtool test rules`. Each alert is silent at the first time, and fires at the second. The series have a sample
# each minute.
rule_files: [../monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'rondache_cluster_members{job="cache",instance="a",state="dead"}', values: 0x9 1x20 }
    promql_expr_test:
      - expr: &RondacheMemberDead 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheMemberDead",alertstate="firing"})'
        eval_time: 11m
      - { expr: *RondacheMemberDead, eval_time: 12m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'up{job="cache",instance="a"}', values: 1x9 0x20 }
      - { series: 'rondache_ready{job="cache",instance="a"}', values: 1x9 }
      - { series: 'up{job="other",instance="b"}', values: 0x30 }
    promql_expr_test:
      - expr: &RondacheNodeDown 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheNodeDown",alertstate="firing"})'
        eval_time: 14m
      - { expr: *RondacheNodeDown, eval_time: 15m, exp_samples: [{ labels: '{job="cache",severity="warning",instance="a"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_ready{job="cache",instance="a"}', values: 0x40 }
      - { series: 'rondache_rebalance_slots_moving{job="cache",instance="a"}', values: 4x19 0x20 }
    promql_expr_test:
      - expr: &RondacheNodeNotReady 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheNodeNotReady",alertstate="firing"})'
        eval_time: 29m
      - { expr: *RondacheNodeNotReady, eval_time: 30m, exp_samples: [{ labels: '{job="cache",severity="warning",instance="a"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_cluster_quorum{job="cache",instance="a"}', values: 1x9 0x20 }
    promql_expr_test:
      - expr: &RondacheNoQuorum 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheNoQuorum",alertstate="firing"})'
        eval_time: 10m
      - { expr: *RondacheNoQuorum, eval_time: 11m, exp_samples: [{ labels: '{job="cache",severity="critical"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_cluster_slots_served{job="cache",instance="a"}', values: 16384x9 11000x20 }
    promql_expr_test:
      - expr: &RondacheSlotsWithoutOwner 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheSlotsWithoutOwner",alertstate="firing"})'
        eval_time: 10m
      - { expr: *RondacheSlotsWithoutOwner, eval_time: 11m, exp_samples: [{ labels: '{job="cache",severity="critical"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_cluster_slots_short_of_replicas{job="cache",instance="a"}', values: 0x9 5000x20 }
    promql_expr_test:
      - expr: &RondacheSlotsShortOfReplicas 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheSlotsShortOfReplicas",alertstate="firing"})'
        eval_time: 19m
      - { expr: *RondacheSlotsShortOfReplicas, eval_time: 20m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_cluster_headroom_bytes{job="cache",instance="a"}', values: 500x9 -500x50 }
      - { series: 'rondache_keys_evicted_total{job="cache",instance="a"}', values: 0x60 }
      - { series: 'rondache_cluster_headroom_bytes{job="full"}', values: -500x60 }
      - { series: 'rondache_keys_evicted_total{job="full"}', values: 0+100x60 }
    promql_expr_test:
      - expr: &RondacheNoRoomForFailover 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheNoRoomForFailover",alertstate="firing"})'
        eval_time: 39m
      - { expr: *RondacheNoRoomForFailover, eval_time: 40m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_keyspace_hits_total{job="cache",instance="a"}', values: 0+9000x60 547000+7000x40 }
      - { series: 'rondache_keyspace_misses_total{job="cache",instance="a"}', values: 0+1000x60 63000+3000x40 }
    promql_expr_test:
      - expr: &RondacheHitRatioFalling 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheHitRatioFalling",alertstate="firing"})'
        eval_time: 75m
      - { expr: *RondacheHitRatioFalling, eval_time: 85m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_shield_loads_total{job="cache",instance="a",prefix="page:"}', values: 0+600x60 39000+3000x40 }
    promql_expr_test:
      - expr: &RondacheOriginLoadsRising 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheOriginLoadsRising",alertstate="firing"})'
        eval_time: 70m
      - { expr: *RondacheOriginLoadsRising, eval_time: 80m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_tls_certificate_expiry_timestamp_seconds{job="cache",instance="a"}', values: 1213200x150 }
    promql_expr_test:
      - expr: &RondacheCertificateEnding 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheCertificateEnding",alertstate="firing"})'
        eval_time: 120m
      - { expr: *RondacheCertificateEnding, eval_time: 121m, exp_samples: [{ labels: '{job="cache",severity="warning",instance="a"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_problems{job="cache",instance="a"}', values: 0x9 1x40 }
    promql_expr_test:
      - expr: &RondacheProblems 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheProblems",alertstate="firing"})'
        eval_time: 39m
      - { expr: *RondacheProblems, eval_time: 40m, exp_samples: [{ labels: '{job="cache",severity="info"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_last_loss_timestamp_seconds{job="cache",instance="a"}', values: 0x50 }
      - { series: 'rondache_last_loss_timestamp_seconds{job="cache",instance="new"}', values: _x20 1190x30 }
    promql_expr_test:
      - expr: &RondacheKeysLost 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheKeysLost",alertstate="firing"})'
        eval_time: 19m
      - { expr: *RondacheKeysLost, eval_time: 20m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }
      - { expr: *RondacheKeysLost, eval_time: 36m }

  - interval: 1m
    input_series:
      - { series: 'rondache_invalidator_lag_seconds{job="cache",instance="a"}', values: 2x9 90x20 }
    promql_expr_test:
      - expr: &RondacheInvalidatorBehind 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheInvalidatorBehind",alertstate="firing"})'
        eval_time: 11m
      - { expr: *RondacheInvalidatorBehind, eval_time: 12m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_invalidator_problems{job="cache",instance="a"}', values: 0x9 1x20 }
    promql_expr_test:
      - expr: &RondacheInvalidatorDegraded 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheInvalidatorDegraded",alertstate="firing"})'
        eval_time: 11m
      - { expr: *RondacheInvalidatorDegraded, eval_time: 12m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_invalidator_slot_bytes{job="cache",instance="a"}', values: 1000x9 3000000000x20 }
    promql_expr_test:
      - expr: &RondacheInvalidatorHoldsLog 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheInvalidatorHoldsLog",alertstate="firing"})'
        eval_time: 14m
      - { expr: *RondacheInvalidatorHoldsLog, eval_time: 15m, exp_samples: [{ labels: '{job="cache",severity="warning"}', value: 1 }] }

  - interval: 1m
    input_series:
      - { series: 'rondache_invalidator_active{job="cache",instance="a"}', values: 1x9 stale }
    promql_expr_test:
      - expr: &RondacheInvalidatorStopped 'sum without (alertname, alertstate) (ALERTS{alertname="RondacheInvalidatorStopped",alertstate="firing"})'
        eval_time: 11m
      - { expr: *RondacheInvalidatorStopped, eval_time: 12m, exp_samples: [{ labels: '{job="cache",severity="critical"}', value: 1 }] }
