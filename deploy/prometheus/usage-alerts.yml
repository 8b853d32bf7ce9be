# Alerts on the usage series that Duramen stores in the tenant "duramen". Duramen evaluates these rules itself, also in
# a cluster. A Prometheus server that scrapes Duramen does not have these series. The tenant in the label "tenant"
# receives a copy of each alert in this file.
groups:
  - name: duramen-usage
    interval: 1m
    rules:
      - alert: DuramenTenantNearSeriesLimit
        expr: duramen_usage_active_series / duramen_usage_active_series_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantnearserieslimit
          summary: Tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its series limit.
          description: >-
            At the limit, samples of new series are discarded. Find the largest and the unused metrics on the
            Cardinality page, or raise max_global_series_per_user for the tenant.

      - alert: DuramenTenantNearRateLimit
        expr: >-
          (duramen_usage_ingested_samples_per_second or duramen_usage_partial_samples_per_second)
          / duramen_usage_ingestion_rate_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantnearratelimit
          summary: Tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its ingestion rate limit.
          description: >-
            Above the limit, clients fall behind. Send fewer samples, or raise ingestion_rate for the tenant.

  # These series exist only during a problem. The rules count their samples instead of using "for", so that a minute
  # that was not recorded neither restarts the wait nor prolongs a short problem.
  - name: duramen-data-health
    interval: 1m
    query_offset: 0s
    rules:
      - alert: DuramenClientSilent
        expr: >-
          duramen_usage_client_overdue_seconds >= 600
          unless abs(
            duramen_usage_client_overdue_seconds - ignoring (tenant, credential, client_cluster) group_left () (
              quantile without (tenant, slice) (0.5, last_over_time(duramen_usage_common_silence_seconds[5m]))
              and sum without (tenant, slice) (max_over_time(duramen_usage_silent_tenants[5m]))
              / (sum without (tenant, slice) (duramen_usage_continuous_tenants) >= 20) > 0.5
            )
          ) <= 600
        keep_firing_for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenclientsilent
          summary: >-
            A client of tenant {{ $labels.tenant }}{{ with $labels.credential }} with credential {{ . }}{{ end }}{{
            with $labels.client_cluster }} in cluster {{ . }}{{ end }} has sent nothing for {{ $value |
            humanizeDuration }}.
          description: >-
            The client's series are missing, and alerts on them resolve or do not fire. Check that the client runs,
            and read its log.

      - alert: DuramenManyClientsSilent
        expr: >-
          sum without (tenant, slice) (duramen_usage_silent_tenants)
          / (sum without (tenant, slice) (duramen_usage_continuous_tenants) >= 20) > 0.5
        for: 3m
        keep_firing_for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmanyclientssilent
          summary: >-
            {{ $value | humanizePercentage }} of the tenants with continuous clients have stopped writing.
          description: >-
            The distributors are ready, but requests do not reach them. Check the load balancer, DNS and certificates.

      - alert: DuramenClientLagging
        expr: >-
          duramen_usage_client_lag_seconds > 300
          and count_over_time(duramen_usage_client_lag_seconds[10m]) >= 9
          and min_over_time(duramen_usage_client_lag_seconds[10m]) > 300
          and deriv(duramen_usage_client_lag_seconds[10m]) > -0.05
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenclientlagging
          summary: >-
            A client of tenant {{ $labels.tenant }}{{ with $labels.credential }} with credential {{ . }}{{ end }}{{
            with $labels.client_cluster }} in cluster {{ . }}{{ end }} sends samples that are {{ $value |
            humanizeDuration }} old.
          description: >-
            Rules do not see these samples, so alerts on them do not fire. Check the client's clock and its
            remote-write queue.

      - alert: DuramenClientClockAhead
        expr: >-
          -duramen_usage_client_lag_seconds > 0
          and count_over_time(duramen_usage_client_lag_seconds[10m]) >= 9
          and max_over_time(duramen_usage_client_lag_seconds[10m]) < 0
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenclientclockahead
          summary: >-
            A client of tenant {{ $labels.tenant }}{{ with $labels.credential }} with credential {{ . }}{{ end }}{{
            with $labels.client_cluster }} in cluster {{ . }}{{ end }} sends samples that are {{ $value |
            humanizeDuration }} in the future.
          description: Queries and alerts see these samples late. Correct the client's clock.

      - alert: DuramenTenantWritesRejected
        expr: >-
          duramen_usage_rejected_requests_per_minute{tenant!="duramen"}
          and count_over_time(duramen_usage_rejected_requests_per_minute{tenant!="duramen"}[10m]) >= 6
        keep_firing_for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantwritesrejected
          summary: >-
            Writes of tenant {{ $labels.tenant }}{{ with $labels.credential }} with credential {{ . }}{{ end }} are
            rejected with reason {{ $labels.reason }}.
          description: >-
            Most clients do not retry these writes, so the samples are lost. The Data health page has an example.

      - alert: DuramenUnattributedWritesRejected
        expr: >-
          duramen_usage_rejected_requests_per_minute{tenant="duramen"}
          and count_over_time(duramen_usage_rejected_requests_per_minute{tenant="duramen"}[10m]) >= 9
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenunattributedwritesrejected
          summary: >-
            Writes for an unknown tenant{{ with $labels.credential }} with credential {{ . }}{{ end }} are rejected
            with reason {{ $labels.reason }}.
          description: >-
            A client may be losing all its samples. Search the log for "request rejected by access control" to find
            its address.

      - alert: DuramenTenantWritesFailing
        expr: >-
          duramen_usage_write_outage_seconds >= 600
          or duramen_usage_write_outage_seconds >= 120
          and resets(duramen_usage_write_outage_seconds[15m]) > 0
          and count_over_time(duramen_usage_write_outage_seconds[15m]) >= 6
        keep_firing_for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantwritesfailing
          summary: >-
            All writes of tenant {{ $labels.tenant }} have failed with server errors for {{ $value | humanizeDuration
            }}.
          description: Clients retry, but rules and dashboards lack the new samples. The client's log has the error.

      - alert: DuramenTenantSeriesConflict
        expr: >-
          duramen_usage_series_conflicts
          and count_over_time(duramen_usage_series_conflicts[15m]) >= 11
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantseriesconflict
          summary: Distinct series of tenant {{ $labels.tenant }} are stored as one, with reason {{ $labels.reason }}.
          description: Queries on these series return wrong results. The Data health page has an example.

      - alert: DuramenTenantWriteWarnings
        expr: >-
          duramen_usage_write_warnings
          and count_over_time(duramen_usage_write_warnings[15m]) >= 11
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantwritewarnings
          summary: Writes of tenant {{ $labels.tenant }} were accepted with the warning {{ $labels.reason }}.
          description: Some data was changed or may be missing. The Data health page has an example.

      - alert: DuramenTokenExpiring
        expr: >-
          duramen_usage_token_expiry_seconds
          and count_over_time(duramen_usage_token_expiry_seconds[10m]) >= 6
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentokenexpiring
          summary: >-
            A token of credential {{ $labels.credential }} is in use, and expires in {{ $value | humanizeDuration }}.
          description: After the expiry, requests fail with HTTP 401 and their samples are lost. Rotate the token.

      - alert: DuramenTenantRulesFailing
        expr: >-
          duramen_usage_failing_rules
          and count_over_time(duramen_usage_failing_rules[15m]) >= 10
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantrulesfailing
          summary: Rules of tenant {{ $labels.tenant }} are failing with reason {{ $labels.reason }}.
          description: >-
            Their alerts and recorded series are missing or wrong. The Data health page shows a rule and its error.

      - alert: DuramenTenantRulesLate
        expr: >-
          duramen_usage_rule_lag_seconds
          and count_over_time(duramen_usage_rule_lag_seconds[12m]) >= 10
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantruleslate
          summary: Rules of tenant {{ $labels.tenant }} are evaluated {{ $value | humanizeDuration }} late.
          description: >-
            Alerts are delayed, and evaluations may be skipped. The Data health page shows a group and the cause.

      - alert: DuramenNotificationsFailing
        expr: >-
          duramen_usage_failed_notifications_per_minute
          and count_over_time(duramen_usage_failed_notifications_per_minute[10m]) >= 6
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramennotificationsfailing
          summary: Tenant {{ $labels.tenant }} may miss notifications, with reason {{ $labels.reason }}.
          description: The Data health page shows the cause.

      - alert: DuramenAlertsWithoutReceiver
        expr: >-
          duramen_usage_alerts_without_receiver
          and count_over_time(duramen_usage_alerts_without_receiver[12m]) >= 10
        keep_firing_for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenalertswithoutreceiver
          summary: Tenant {{ $labels.tenant }} has firing alerts, but no receiver.
          description: No notification is sent for these alerts. Add a receiver on the Alerts page.
