# Alert rules for Prometheus, for a scrape job called "quipu". See docs/operating/monitoring.md.
groups:
  - name: quipu
    rules:
      - alert: QuipuNodeDown
        expr: up{job="quipu"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer; `quipu cluster health` shows what that affects"

      - alert: QuipuMajorityLost
        # With all nodes down, there is no quipu_peers_alive.
        expr: (max(quipu_peers_alive + 1) or vector(0)) * 2 <= count(up{job="quipu"})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "no node reaches a majority of the nodes, so appends wait"

      - alert: QuipuNodeCutOff
        expr: quipu_peers_alive < scalar(count(up{job="quipu"} == 1)) - 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches only {{ $value }} other nodes, but more are up"

      - alert: QuipuDiskLow
        expr: quipu_disk_free_bytes < 2 * 512 * 1024 * 1024
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free; below disk-reserve-bytes appends fail"

      - alert: QuipuDiskFullInADay
        # The first minutes of a new node predict nothing.
        expr: predict_linear(quipu_disk_free_bytes[6h], 86400) < 0 and quipu_disk_free_bytes offset 3h
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full within a day at this rate"

      - alert: QuipuDiskDamaged
        expr: increase(quipu_corrupt_entries_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "the disk of {{ $labels.instance }} returned damaged data: replace it"

      - alert: QuipuReplicaDamaged
        expr: quipu_damaged_replicas > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "a scrub on {{ $labels.instance }} could not repair a replica: see quipu verify"

      - alert: QuipuErasureOverdue
        expr: max(quipu_erasures_overdue) > 0
        labels: { severity: warning }
        annotations:
          summary: "an erasure is not complete in time: see quipu erasures"

      - alert: QuipuBackupOld
        expr: min(quipu_backup_age_seconds > 0) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the backup is {{ $value | humanizeDuration }} old, and the disks keep all new records: see quipu backup status"

      - alert: QuipuBackupFailing
        expr: max(quipu_backup_failures) > 0 or max(quipu_backup_damaged) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "a job of the backup fails, or the store has lost objects: see quipu backup status"

      - alert: QuipuDiskSlow
        expr: histogram_quantile(0.99, rate(quipu_log_writer_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one sync in a hundred on {{ $labels.instance }} takes {{ $value | humanizeDuration }}, and appends wait for it"

      - alert: QuipuLatencyTargetMissed
        expr: avg_over_time(quipu_latency_targets_missed[2m]) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "a topic misses its latency target on {{ $labels.instance }}; `quipu latency` says why"

      - alert: QuipuReplicaClosed
        expr: quipu_groups_closed > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are closed; the node's log says why"

      - alert: QuipuAppendsRefused
        expr: sum by (code) (rate(quipu_append_errors_total{code=~"DISK_FULL|OVERLOADED|LEADER_UNKNOWN|TIMED_OUT|INTERNAL"}[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "appends fail with {{ $labels.code }}; docs/errors.md says what to do"
