title: Tenant
description: >-
  The writes, limits and usage of one tenant. The usage panels need a second data source for the tenant "duramen".
tenant: true
rows:
  - title: Writes
    panels:
      - title: Samples received
        description: Samples per second that the tenant sends, before replication. Rejected samples are included.
        unit: short
        queries:
          - legend: samples
            expr: sum(rate(duramen_distributor_received_samples_total[]))
      - title: Discarded samples
        description: >-
          Samples per second that are rejected with 400, by reason. The Tenants page of the web UI shows examples.
        unit: short
        none: {legend: No discarded samples, if: duramen_distributor_received_samples_total}
        queries:
          - legend: "{{reason}}"
            expr: sum by (reason) (rate(duramen_distributor_discarded_samples_total[]))
      - title: Rate-limited samples
        description: Samples per second that the rate limit rejects. Clients retry them, and fall behind.
        unit: short
        none: {legend: No rate-limited samples, if: duramen_distributor_received_samples_total}
        queries:
          - legend: rejected
            expr: sum(rate(duramen_distributor_rate_limited_samples_total[]))
      - title: Intentionally dropped samples
        description: >-
          Samples per second from the standby replica of an HA pair, and samples that the tenant's limits drop.
        unit: short
        none: {legend: No dropped samples, if: duramen_distributor_received_samples_total}
        queries:
          - legend: HA standby
            expr: sum(rate(duramen_distributor_deduplicated_samples_total[]))
          - legend: drop_series
            expr: sum(rate(duramen_distributor_dropped_samples_total[]))

  - title: Data health, from the usage data source
    usage: true
    panels:
      - title: Client silence
        description: Time since the last request of each client. A continuous client raises an alert after 10 minutes.
        unit: s
        empty: Either no client writes, or data health is not recorded
        queries:
          - legend: "{{credential}} {{client_cluster}}"
            expr: duramen_usage_client_silent_seconds
      - title: Client lag
        description: Distance between the newest samples of a client and real time, if it is above 2 minutes.
        unit: s
        empty: These series exist only during a problem
        queries:
          - legend: "{{credential}} {{client_cluster}}"
            expr: abs(duramen_usage_client_lag_seconds)
      - title: Rejected writes
        description: Writes per minute that are rejected in whole or in part.
        unit: opm
        empty: These series exist only during a problem
        queries:
          - legend: "{{credential}} {{reason}}"
            expr: duramen_usage_rejected_requests_per_minute
      - title: Expiring tokens
        description: Time until a token that is in use expires, if it is at most 7 days.
        unit: s
        empty: These series exist only during a problem
        queries:
          - legend: "{{credential}}"
            expr: duramen_usage_token_expiry_seconds

  - usage: true
    panels:
      - title: Failing rules
        description: Rules whose last evaluation failed, had incomplete data or was skipped.
        unit: none
        empty: These series exist only during a problem
        queries:
          - legend: "{{reason}}"
            expr: duramen_usage_failing_rules
      - title: Delays
        description: Lag of the slowest rule group, and the duration of a current write outage.
        unit: s
        empty: These series exist only during a problem
        queries:
          - legend: rule lag
            expr: duramen_usage_rule_lag_seconds
          - legend: write outage
            expr: duramen_usage_write_outage_seconds
      - title: Notification problems
        description: Failed deliveries per minute, and firing alerts that have no receiver.
        unit: none
        empty: These series exist only during a problem
        queries:
          - legend: "{{reason}}"
            expr: duramen_usage_failed_notifications_per_minute
          - legend: alerts without a receiver
            expr: duramen_usage_alerts_without_receiver
      - title: Conflicts and write warnings
        description: Known conflicts between distinct series, and writes that were accepted with a warning.
        unit: none
        empty: These series exist only during a problem
        queries:
          - legend: "{{reason}}"
            expr: duramen_usage_series_conflicts
          - legend: "{{reason}}"
            expr: duramen_usage_write_warnings

  - title: Usage, from the usage data source
    usage: true
    panels:
      - title: Active series
        description: Active series and their limit, and the series in memory.
        unit: short
        queries:
          - legend: active
            expr: duramen_usage_active_series
          - legend: in memory
            expr: duramen_usage_in_memory_series
          - legend: limit
            expr: duramen_usage_active_series_limit
      - title: Ingestion rate
        description: Samples per second without rule results, and ingestion_rate if it is set.
        unit: short
        queries:
          - legend: samples
            expr: duramen_usage_ingested_samples_per_second
          - legend: limit
            expr: duramen_usage_ingestion_rate_limit
      - title: Series by usage label
        description: >-
          Active series for the 10 largest values of limits.usage_label. The panel is empty if that limit is not set.
        unit: short
        queries:
          - legend: "{{label}}={{value}}"
            expr: topk(10, duramen_usage_attributed_series{value!=""})

  - usage: true
    panels:
      - title: Stored bytes
        description: Size of the blocks of the tenant in the bucket. Replicas count until they are compacted.
        unit: bytes
        queries:
          - legend: blocks
            expr: duramen_usage_stored_bytes
      - title: Queries
        description: Queries in the preceding hour.
        unit: short
        queries:
          - legend: queries
            expr: duramen_usage_queries_per_hour
      - title: Query CPU time
        description: CPU time that the queries of the preceding hour used in the queriers.
        unit: s
        queries:
          - legend: CPU time
            expr: duramen_usage_query_cpu_seconds_per_hour

  - title: Bucket
    panels:
      - title: Bucket operations
        description: Object storage operations for the tenant, by type.
        unit: ops
        queries:
          - legend: "{{operation}}"
            expr: sum by (operation) (rate(duramen_bucket_tenant_operations_total[]))
      - title: Bucket traffic
        description: Bytes of the objects of the tenant that are sent to and received from object storage.
        unit: Bps
        queries:
          - legend: "{{operation}}"
            expr: sum by (operation) (rate(duramen_bucket_tenant_transferred_bytes_total[]))
      - title: Bucket failures
        description: Failed object storage operations for the tenant.
        unit: ops
        none: {legend: No failures, if: duramen_bucket_tenant_operations_total}
        queries:
          - legend: "{{operation}}"
            expr: sum by (operation) (rate(duramen_bucket_tenant_operation_failures_total[]))
