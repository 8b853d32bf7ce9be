title: Ruler
description: Rule evaluation, notifications and the repetition of pushed values.
rows:
  - stats: true
    panels:
      - title: Rule groups
        description: Rule groups that the rulers evaluate, including the built-in alerts.
        unit: none
        queries:
          - expr: sum(duramen_ruler_groups)
      - title: Evaluation lag
        description: Longest delay of a rule group. An alert fires at 2 minutes.
        unit: s
        red: 120
        queries:
          - expr: max(duramen_ruler_evaluation_lag_seconds)
      - title: Paused groups
        description: Rule groups that wait for the end of a write outage.
        unit: none
        red: 1
        queries:
          - expr: sum(duramen_ruler_waiting_groups)
      - title: Failed rule files
        description: Rule files that are missing, unreadable or invalid.
        unit: none
        red: 1
        queries:
          - expr: sum(duramen_ruler_failed_rule_files)

  - title: Evaluation
    panels:
      - title: Evaluations
        description: Completed evaluations of rule groups per minute.
        unit: opm
        queries:
          - legend: "{{instance}}"
            expr: 60 * sum by (instance) (rate(duramen_ruler_evaluations_total[]))
      - title: Evaluation duration
        description: Average duration of the evaluation of a rule group.
        unit: s
        queries:
          - legend: "{{instance}}"
            expr: >-
              rate(duramen_ruler_evaluation_duration_seconds_sum[])
              / rate(duramen_ruler_evaluation_duration_seconds_count[])
      - title: Evaluation lag by ruler
        description: Longest delay of a rule group. If a ruler has several tenants, its slowest tenant is ignored.
        unit: s
        queries:
          - legend: "{{instance}}"
            expr: duramen_ruler_evaluation_lag_seconds

  - panels:
      - title: Evaluation problems
        description: Events per minute. Skipped evaluations and discarded results leave gaps in recorded series.
        unit: opm
        queries:
          - legend: retried
            expr: 60 * sum(rate(duramen_ruler_retries_total[]))
          - legend: skipped
            expr: 60 * sum(rate(duramen_ruler_missed_evaluations_total[]))
          - legend: results discarded
            expr: 60 * sum(rate(duramen_ruler_discarded_writes_total[]))
      - title: Rule errors
        description: Failed evaluations per minute of the 10 tenants with the most. The Alerts page shows the errors.
        unit: opm
        none: {legend: No rule errors, if: duramen_ruler_groups}
        queries:
          - legend: "{{tenant}}"
            expr: topk(10, 60 * sum by (tenant) (rate(duramen_ruler_evaluation_failures_total[])) > 0)
      - title: Rule queries
        description: Rule queries that run or wait for a slot. If queries keep waiting, add rulers.
        unit: none
        queries:
          - legend: running
            expr: sum(duramen_querier_running_rule_queries)
          - legend: queued
            expr: sum(duramen_querier_queued_rule_queries)
      - title: Groups by ruler
        description: Rule groups that each ruler evaluates.
        unit: none
        queries:
          - legend: "{{instance}}"
            expr: duramen_ruler_groups

  - title: Notifications
    panels:
      - title: Notifications
        description: Alerts that Alertmanagers accepted, alerts that were dropped, and failed requests, per minute.
        unit: opm
        queries:
          - legend: sent
            expr: 60 * sum(rate(duramen_ruler_notifications_sent_total[]))
          - legend: dropped
            expr: 60 * sum(rate(duramen_ruler_notifications_dropped_total[]))
          - legend: failed requests
            expr: 60 * sum(rate(duramen_ruler_notification_failures_total[]))
      - title: Queued notifications
        description: >-
          Alerts that wait for an Alertmanager. A growing value means that an Alertmanager does not accept them.
        unit: none
        queries:
          - legend: "{{instance}}"
            expr: duramen_ruler_notifications_queued
      - title: Alertmanager latency
        description: Average duration of requests to Alertmanagers.
        unit: s
        queries:
          - legend: average
            expr: >-
              sum(rate(duramen_ruler_notification_duration_seconds_sum[]))
              / sum(rate(duramen_ruler_notification_duration_seconds_count[]))

  - title: Built-in Alertmanager
    panels:
      - title: Deliveries
        description: >-
          Attempts per minute to notify a receiver. warning means that a notification was delivered although its
          template failed.
        unit: opm
        queries:
          - legend: "{{result}}"
            expr: 60 * sum by (result) (rate(duramen_alertmanager_notification_attempts_total[]))
      - title: Failing tenants
        description: Tenants that may miss notifications, by reason, on the ruler that has the most of them.
        unit: none
        queries:
          - legend: "{{reason}}"
            expr: max by (reason) (duramen_alertmanager_failing_tenants)

  - panels:
      - title: Received alerts
        description: Alerts per minute, including resent alerts. A rejected alert is invalid or exceeds a limit.
        unit: opm
        queries:
          - legend: "{{result}}"
            expr: 60 * sum by (result) (rate(duramen_alertmanager_alerts_received_total[]))
      - title: State failures
        description: Failures per minute to read or update a tenant's state in the bucket, on disk or on a replica.
        unit: opm
        queries:
          - legend: "{{copy}}"
            expr: 60 * sum by (copy) (rate(duramen_alertmanager_state_failures_total[]))

  - title: Rule storage and Pushgateway API
    panels:
      - title: Rule changes
        description: Attempts per minute to store the rules of a tenant in the bucket. Conflicts are retried.
        unit: opm
        queries:
          - legend: "{{outcome}}"
            expr: 60 * sum by (outcome) (rate(duramen_rulestore_writes_total[]))
      - title: Pushgateway failures
        description: Failed attempts per minute to repeat the values that a tenant has pushed.
        unit: opm
        queries:
          - legend: failures
            expr: 60 * sum(rate(duramen_pushgateway_repetition_failures_total[]))
