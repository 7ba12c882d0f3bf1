# Alert rules for Prometheus. They expect the job name "kvorum"; see docs/monitoring.md.
groups:
  - name: kvorum
    rules:
      - alert: KvorumDown
        expr: up{job="kvorum"} == 0 or kvorum_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} serves no clients. /readyz and its log say why."

      - alert: KvorumShardWithoutLeader
        expr: kvorum_shards_without_leader > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no leader of {{ $value }} shards. See 'kvorum cluster status'."

      - alert: KvorumDiskFull
        expr: kvorum_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes until its disk has room."

      - alert: KvorumReplicaBehind
        expr: kvorum_shard_lag_entries > 10000 or kvorum_cluster_nodes_suspect > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} knows of a replica that is far behind or silent. Reboot no machine now."

      - alert: KvorumFrequentElections
        expr: changes(kvorum_shard_term[15m]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} keeps changing its leader. Look at the network and the disks."

      - alert: KvorumSnapshotFailing
        expr: kvorum_shard_snapshot_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot take a snapshot of shard {{ $labels.shard }}, so its log grows."

      - alert: KvorumOutOfMemory
        expr: kvorum_memory_used_bytes / kvorum_memory_allowed_bytes > 0.9 or rate(kvorum_errors_total{code="OOM"}[5m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes at maxmemory, or is near the end of the machine's memory."

      - alert: KvorumTooManyClients
        expr: kvorum_clients / kvorum_clients_max > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near maxclients."

      - alert: KvorumLongWaits
        expr: histogram_quantile(0.99, rate(kvorum_wait_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commands on {{ $labels.instance }} wait long for the {{ $labels.wait }}. See SLOWLOG WAITS."

      - alert: KvorumCertificateExpires
        expr: kvorum_tls_expiry_time_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.file }} certificate of {{ $labels.instance }} expires within two weeks."
