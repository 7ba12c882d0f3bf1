# Alert rules for Prometheus. They expect the job name "kvorum"; see docs/operate/monitoring.md.
groups:
  - name: kvorum
    rules:
      - alert: KvorumDown
        expr: up{job="kvorum"} == 0 or kvorum_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down or not ready. Check /readyz and its log."

      # Every node reports the problems of the whole cluster. The alert has the labels code and severity of the problem.
      - alert: KvorumProblem
        expr: max without (instance, pod) (kvorum_problems) > 0
        for: 5m
        annotations:
          summary: "The status lists the problem {{ $labels.code }}. 'kvorum cluster status' has its cause and the next step."

      - alert: KvorumShardWithoutLeader
        expr: kvorum_shards_without_leader > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a leader for {{ $value }} shards. See 'kvorum cluster status'."

      - alert: KvorumDiskFull
        expr: kvorum_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a full disk and refuses writes. Free disk space."

      - alert: KvorumReplicaBehind
        expr: kvorum_shard_lag_entries > 10000 or kvorum_cluster_nodes_suspect > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a lagging or unreachable replica. Do not reboot any machine now."

      - alert: KvorumFrequentElections
        expr: changes(kvorum_shard_term[15m]) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} keeps changing its leader. Check the network and the disks."

      - alert: KvorumSnapshotFailing
        expr: kvorum_shard_snapshot_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot take a snapshot of shard {{ $labels.shard }}, so its log grows."

      - alert: KvorumOutOfMemory
        expr: (kvorum_memory_used_bytes + kvorum_memory_fragmented_bytes) / kvorum_memory_allowed_bytes > 0.9 or rate(kvorum_errors_total{code="OOM"}[5m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes at maxmemory, or the machine is almost out of memory."

      - alert: KvorumFragmented
        expr: kvorum_memory_fragmented_bytes > 64e6 and kvorum_memory_fragmented_bytes / kvorum_memory_used_bytes > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The memory of {{ $labels.instance }} is fragmented, and compaction does not keep up. See MEMORY DOCTOR."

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
          summary: "Commands on {{ $labels.instance }} have long waits ({{ $labels.wait }}). See SLOWLOG WAITS."

      - alert: KvorumStuckLocks
        expr: kvorum_cross_shard_stuck_transactions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Transactions keep slots locked on {{ $labels.instance }}. 'kvorum cluster status' says what they wait for."

      - alert: KvorumCertificateExpires
        expr: kvorum_tls_expiry_time_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.file }} certificate of {{ $labels.instance }} expires within two weeks."

      - alert: KvorumBackupStorageFailing
        expr: kvorum_backup_storage_failing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports that a node cannot use the backup archive. See BACKUP STATUS."

      - alert: KvorumBackupGap
        expr: kvorum_backup_gap == 1
        labels: {severity: warning}
        annotations:
          summary: "The archived log has a gap. New writes cannot be restored until a full backup completes."

      - alert: KvorumBackupStale
        expr: kvorum_backup_stale == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that the newest backup is too old. See BACKUP STATUS."

      - alert: KvorumBackupHoldsLog
        expr: kvorum_backup_held_log_bytes > 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps over 1 GiB of log that is not archived. Uploads are falling behind."
