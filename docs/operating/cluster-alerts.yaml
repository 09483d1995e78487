# Alert rules for Prometheus, for a scrape job called "quipu-cluster". See docs/operating/alerts.md.
groups:
  - name: quipu-cluster
    rules:
      - alert: QuipuHealthCritical
        # A cluster that was taken over refuses all appends.
        expr: max by (kind) (quipu_health_findings{severity="critical"} or quipu_health_findings{kind="taken_over"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "health reports {{ $labels.kind }}; `quipu cluster health` says what to do"

      - alert: QuipuHealthWarning
        # Four kinds have alerts of their own below, which name the group or rule.
        expr: max by (kind) (quipu_health_findings{severity="warning", kind!~"taken_over|dead_letters|no_runner|deadline_overdue|circuit_open"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "health reports {{ $labels.kind }}; `quipu cluster health` says what to do"

      - alert: QuipuConsumerLag
        # The lag is unknown during a failover, which must not end the alert.
        expr: max by (group, topic) (last_over_time(quipu_group_lag_seconds[1m])) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}"

      - alert: QuipuDeadLetters
        expr: max by (group) (last_over_time(quipu_group_dead_letters{status="failed"}[1m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "group {{ $labels.group }} has {{ $value }} dead letters; see `quipu dead-letters ls`"

      - alert: QuipuNoRunner
        expr: max by (rules) (last_over_time(quipu_rules_runners[1m])) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the rules {{ $labels.rules }} have no runner; start `quipu run`"

      - alert: QuipuDeadlineOverdue
        expr: max by (rules, rule) (last_over_time(quipu_rule_overdue_seconds[1m])) > 300
        labels: { severity: warning }
        annotations:
          summary: "a deadline of {{ $labels.rules }}.{{ $labels.rule }} is {{ $value | humanizeDuration }} late"

      - alert: QuipuCircuitOpen
        expr: max by (rules, rule) (last_over_time(quipu_rule_circuit_open[1m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the service of the webhook {{ $labels.rules }}.{{ $labels.rule }} fails, and its events wait"

      - alert: QuipuClusterUnmeasured
        expr: max(up{job="quipu-cluster"}) == 0 or min(quipu_cluster_metrics_unmeasured + quipu_cluster_metrics_dropped) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "some or all metrics of the cluster are missing, so their alerts can't fire"
