title: Overview
description: The health, load and resource usage of one Duramen cluster or single node.
rows:
  - stats: true
    panels:
      - title: Instances down
        description: Instances that Prometheus cannot scrape. Instances that service discovery has removed do not count.
        unit: none
        red: 1
        queries:
          - expr: sum(1 - up)
      - title: Checks not passing
        description: Health checks in the state warning or failing, summed over all instances.
        unit: none
        red: 1
        queries:
          - expr: sum(duramen_health_check_status > bool 0)
      - title: Series in memory
        description: >-
          Series in the memory of the ingesters, without replicas. The value is too high for up to 3 hours after
          scaling, while series that have moved are still on their old ingester.
        unit: short
        queries:
          - expr: sum(duramen_ingester_memory_series) / (sum(duramen_ring_ownership_ratio) or vector(1))
      - title: Samples per second
        description: Samples that the distributors receive, before replication. Rejected samples are included.
        unit: short
        queries:
          - expr: sum(rate(duramen_distributor_received_samples_total[]))
      - title: Queries per second
        description: Requests to the Prometheus API. Rule queries are not included.
        unit: short
        queries:
          - expr: >-
              sum(rate(duramen_querier_request_duration_seconds_count[]))
              or 0 * count(duramen_querier_running_queries)
      - title: Tenants
        description: Tenants on the ingester that has the most tenants, including idle tenants.
        unit: none
        queries:
          - expr: max(duramen_ingester_tenants)

  - title: Health
    panels:
      - title: Firing alerts
        description: >-
          Bundled alerts that fire, with the number of instances or tenants. The data source must have the ALERTS series
          of the Prometheus server that evaluates them.
        unit: none
        empty: Either no alert fires, or this data source lacks the alerts
        queries:
          - legend: "{{alertname}}"
            expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Duramen.+"})
      - title: Health checks
        description: >-
          Checks that do not pass. 1 is a warning and 2 is a failure. /healthz of the instance returns the error.
        unit: none
        none: {legend: All checks pass, if: duramen_health_check_status}
        queries:
          - legend: "{{instance}} {{check}}"
            expr: duramen_health_check_status > 0
      - title: Versions
        description: Instances by version. Several versions are normal only during an upgrade.
        unit: none
        queries:
          - legend: "{{version}}"
            expr: count by (version) (duramen_build_info)

  - title: Data loss
    panels:
      - title: Samples lost on arrival
        description: Samples per second that are discarded, or rate-limited. Only the latter can be retried.
        unit: short
        none: {legend: No discarded samples, if: duramen_distributor_received_samples_total}
        queries:
          - legend: discarded
            expr: sum(rate(duramen_distributor_discarded_samples_total[]))
          - legend: rate-limited
            expr: >-
              sum(rate(duramen_distributor_rate_limited_samples_total[]))
              or 0 * count(rate(duramen_distributor_discarded_samples_total[]))
      - title: Samples lost in storage
        description: Causes of lost samples. The Storage page of the web UI shows the affected time ranges.
        unit: none
        queries:
          - legend: lossy repairs to review
            expr: sum(duramen_compactor_unreviewed_lossy_repairs)
          - legend: missing blocks
            expr: sum(duramen_reconcile_corrupt_blocks)
          - legend: corrupt tenants
            expr: max(duramen_ingester_corrupt_tenants)
      - title: Queries over lost samples
        description: Queries that return a warning, because samples in their time range are known to be lost.
        unit: reqps
        queries:
          - legend: queries
            expr: sum(rate(duramen_querier_lost_range_warnings_total[]))

  - title: Writes
    panels:
      - title: Write requests
        description: Write requests of all protocols, by result.
        unit: reqps
        queries:
          - legend: "{{result}}"
            expr: sum by (result) (rate(duramen_distributor_requests_total[]))
      - title: Write latency
        description: Time to process a write after its body has arrived.
        latency: {of: duramen_distributor_push_duration_seconds}
      - title: Series in memory over time
        description: >-
          Series in the memory of the ingesters, without replicas. The value is too high for up to 3 hours after
          scaling, while series that have moved are still on their old ingester.
        unit: short
        queries:
          - legend: series
            expr: sum(duramen_ingester_memory_series) / (sum(duramen_ring_ownership_ratio) or vector(1))

  - title: Reads and background work
    panels:
      - title: Query requests
        description: Requests to the Prometheus API, and those that failed because of a server-side fault.
        unit: reqps
        queries:
          - legend: requests
            expr: sum(rate(duramen_querier_request_duration_seconds_count[]))
          - legend: server errors
            expr: >-
              sum(rate(duramen_querier_errors_total{kind=~"unavailable|corrupt|internal"}[]))
              or 0 * count(duramen_querier_running_queries)
      - title: Query latency
        description: Duration of Prometheus API requests, including the time in the queue.
        latency: {of: duramen_querier_request_duration_seconds}
      - title: Background work
        description: >-
          How far behind the slowest instance is. Alerts fire at 2 hours for uploads, 12 hours for compaction and 2
          minutes for rules.
        unit: s
        queries:
          - legend: uploads
            expr: max(duramen_ingester_oldest_unshipped_block_age_seconds)
          - legend: compaction
            expr: max(duramen_compactor_oldest_uncompacted_range_age_seconds)
          - legend: rules
            expr: max(duramen_ruler_evaluation_lag_seconds)

  - title: Resources
    panels:
      - title: CPU
        description: CPU cores that each instance uses.
        unit: short
        queries:
          - legend: "{{instance}}"
            expr: rate(process_cpu_seconds_total[])
      - title: Memory
        description: Resident memory of each instance. It includes memory-mapped files, which the kernel can evict.
        unit: bytes
        queries:
          - legend: "{{instance}}"
            expr: process_resident_memory_bytes
      - title: Memory limit usage
        description: >-
          Heap memory in use, including garbage, as a fraction of the soft limit of the Go runtime.
        unit: percentunit
        queries:
          - legend: "{{instance}}"
            expr: go_memstats_heap_inuse_bytes / go_gc_gomemlimit_bytes
      - title: Go heap
        description: Heap memory in use. Unlike memory-mapped files, the kernel cannot evict it.
        unit: bytes
        queries:
          - legend: "{{instance}}"
            expr: go_memstats_heap_inuse_bytes

  - panels:
      - title: Disk usage
        description: Used fraction of the data volume of each ingester.
        unit: percentunit
        queries:
          - legend: "{{instance}}"
            expr: 1 - duramen_ingester_volume_free_bytes / duramen_ingester_volume_size_bytes
      - title: File descriptors
        description: Used fraction of the open file limit. An alert fires at 80%.
        unit: percentunit
        queries:
          - legend: "{{instance}}"
            expr: process_open_fds / process_max_fds
      - title: Uptime
        description: Time since each process started. A drop to 0 is a restart.
        unit: s
        queries:
          - legend: "{{instance}}"
            expr: time() - process_start_time_seconds
      - title: Crashes
        description: Starts in the last hour after the process had ended without a shutdown.
        unit: none
        queries:
          - legend: "{{instance}}"
            expr: duramen_recent_crashes

  - title: Authentication and TLS
    panels:
      - title: Denied requests
        description: Requests that are rejected because of their token, permissions or tenant.
        unit: reqps
        queries:
          - legend: "{{reason}}"
            expr: sum by (reason) (rate(duramen_auth_rejected_requests_total[]))
      - title: Signing key fetches
        description: Attempts per minute to fetch the keys of JWT issuers.
        unit: opm
        empty: Single sign-on only
        queries:
          - legend: "{{result}}"
            expr: 60 * sum by (result) (rate(duramen_auth_key_fetches_total[]))
      - title: Certificate lifetime
        description: Time until the certificate of each setting expires, on the instance where it expires first.
        unit: s
        empty: TLS only
        queries:
          - legend: "{{setting}}"
            expr: clamp_min(min by (setting) (duramen_tls_certificate_expiry_timestamp_seconds) - time(), 0)
