# Alerts for Prometheus. All nodes with the same `job` (and `namespace`, in Kubernetes) count as one cluster.
groups:
  - name: rondache
    rules:
      - alert: RondacheMemberDead
        expr: max by (namespace, job) (rondache_cluster_members{state="dead"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: members that are dead, frozen or cut off: {{ $value }}"
          description: >-
            Replicas have taken over the slots of these members. `rondache status` names them. Start each again with its
            address, directory or name, or repair its network. If it has ended for good, run `rondache forget NAME`.
            Otherwise it is forgotten after `forget-after`, and this alert ends although the cluster is smaller.

      - alert: RondacheNodeDown
        expr: up == 0 and on (namespace, job, instance) last_over_time(rondache_ready[1d])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} does not respond"
          description: >-
            Prometheus cannot read this node's metrics any more. If all nodes are down, this is the only alert, and the
            database gets every request. Check the process and its log. If the node runs, check the path to its admin
            port. If it was removed on purpose, remove it from the targets of Prometheus.

      - alert: RondacheNodeNotReady
        expr: rondache_ready == 0 and rondache_rebalance_slots_moving == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is not ready"
          description: >-
            The node runs, but gets no requests, and no slots move to it. Its `/readyz` gives the reason. Most often it
            has not found its cluster: its log then says what it has found at each seed.

      - alert: RondacheNoQuorum
        expr: count by (namespace, job) (rondache_cluster_quorum == 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: nodes without a quorum: {{ $value }}"
          description: >-
            These nodes see at most half of the members. Under `partition-policy majority` they refuse writes. Under
            `available` they serve, but their writes may be lost when the network heals. Repair the network, or start the
            dead members again. Use `rondache forget --force NAME` only for members that have ended for good.

      - alert: RondacheSlotsWithoutOwner
        expr: 16384 - min by (namespace, job) (rondache_cluster_slots_served) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: slots without an owner: {{ $value }}"
          description: >-
            Commands for these slots fail. They wait for holders that may only be cut off. Start these members again, or
            repair their network. If they have ended for good, `rondache status` prints the command that lets the slots
            begin empty.

      - alert: RondacheSlotsShortOfReplicas
        expr: max by (namespace, job) (rondache_cluster_slots_short_of_replicas) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: slots that lack a replica: {{ $value }}"
          description: >-
            The next death may lose the keys of these slots, so stop no node now. If `rondache status` shows that slots
            are moving, wait, or raise `rebalance-bandwidth`. If nothing moves, too few members are alive, or one is full
            and may not evict: add a node.

      - alert: RondacheNoRoomForFailover
        # A cache that evicts all the time never has room. A death costs it only some hits.
        expr: >-
          min by (namespace, job) (rondache_cluster_headroom_bytes) < 0
          unless sum by (namespace, job) (increase(rondache_keys_evicted_total[1h])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the other nodes have no room for the keys of the fullest one"
          description: >-
            This cluster evicts no keys now. If its fullest node dies or leaves, it will. If `maxmemory-policy` forbids
            that, slots stay without replicas and writes fail. Add a node, or raise `maxmemory`. `rondache status` says
            how much is missing.

      - record: job:rondache_reads:rate5m
        expr: sum by (namespace, job) (rate(rondache_keyspace_hits_total[5m]) + rate(rondache_keyspace_misses_total[5m]))

      - record: job:rondache_hit_ratio:rate5m
        expr: sum by (namespace, job) (rate(rondache_keyspace_hits_total[5m])) / (job:rondache_reads:rate5m > 0)

      - record: job:rondache_shield_loads:rate5m
        expr: sum by (namespace, job) (rate(rondache_shield_loads_total[5m]))

      - alert: RondacheHitRatioFalling
        expr: >-
          job:rondache_hit_ratio:rate5m < avg_over_time(job:rondache_hit_ratio:rate5m[6h] offset 30m) - 0.1
          and job:rondache_reads:rate5m > 10
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the hit ratio has fallen to {{ $value | humanizePercentage }}"
          description: >-
            That is more than ten points below the last six hours, and each miss is a query to the database. If the
            dashboard shows more evictions, add a node or memory. If it shows more expiries, a TTL was shortened. If it
            shows neither, an application has changed its keys or has flushed them, or nodes have restarted empty.

      - alert: RondacheOriginLoadsRising
        expr: >-
          job:rondache_shield_loads:rate5m > 3 * avg_over_time(job:rondache_shield_loads:rate5m[6h] offset 30m)
          and job:rondache_shield_loads:rate5m > 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the shield lets {{ $value | humanize }} loads a second through"
          description: >-
            That is more than three times as many as in the last six hours. `SHIELD STATS` shows the prefix. If the
            database suffers, limit the loads at once: `SHIELD SET prefix LOADS 20`. Then look for the cause: evictions,
            shorter TTLs, many deletions, or keys that the database does not have. Keys without a rule are not counted.

      - alert: RondacheCertificateEnding
        expr: rondache_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: >-
            From then on clients with TLS cannot connect. Replace the files that `tls-cert-file` and `tls-key-file` name.
            The node uses them within a second, without a restart. If its log says that it cannot use them, it still has
            the previous ones.

      - alert: RondacheKeysLost
        expr: time() - max by (namespace, job) (rondache_last_loss_timestamp_seconds > 0) < 15 * 60
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: keys were lost {{ $value | humanizeDuration }} ago"
          description: >-
            Slots began empty, a snapshot was refused, or a whole database went on with older data. Expect more loads at
            the database. `rondache doctor` says how much was lost, why, and what to do.

      - alert: RondacheProblems
        expr: max by (namespace, job) (rondache_problems) > 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.job }}: a node has found a problem"
          description: >-
            Examples are a closed port, a member with another configuration, and a memory limit that does not fit its
            container. `rondache doctor` prints each problem with its remedy.

      - alert: RondacheInvalidatorBehind
        expr: max by (namespace, job) (rondache_invalidator_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the invalidator is {{ $value | humanizeDuration }} behind"
          description: >-
            The cache may hold stale values. Look for a very large transaction, for a listed standby that is down or
            behind, and for errors in the invalidator's log.

      - alert: RondacheInvalidatorDegraded
        expr: max by (namespace, job) (rondache_invalidator_problems) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the invalidator has a problem with a table or a server"
          description: Some keys may stay old, or are deleted too often. `rondache-invalidator check` prints the remedy.

      - alert: RondacheInvalidatorHoldsLog
        expr: max by (namespace, job) (rondache_invalidator_slot_bytes) > 2e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the invalidator's slot holds {{ $value | humanize }}B of PostgreSQL's WAL"
          description: >-
            The invalidator is behind, or a transaction has been open for long. At `max_slot_wal_keep_size` the slot is
            lost, and all prefixes are invalidated. To free the disk now, stop all instances and run
            `rondache-invalidator drop-slot`.

      - alert: RondacheInvalidatorStopped
        expr: >-
          count by (namespace, job) (last_over_time(rondache_invalidator_active[1d]))
          unless on (namespace, job) rondache_invalidator_active == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: no invalidator reads the WAL"
          description: >-
            Changed rows delete no keys, and PostgreSQL keeps its WAL. `rondache-invalidator check` names the cause.
            If you have removed the invalidator, run `rondache-invalidator drop-slot`.
