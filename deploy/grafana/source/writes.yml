title: Writes
description: The write path, from the distributors to the WAL of the ingesters.
rows:
  - title: Distributors
    panels:
      - title: Samples received
        description: >-
          Samples per second that the distributors receive, before replication. Rejected samples are included.
        unit: short
        queries:
          - legend: samples
            expr: sum(rate(duramen_distributor_received_samples_total[]))
      - title: Requests
        description: >-
          Write requests by protocol and result. A result other than ok means that some or all samples were not stored.
        unit: reqps
        queries:
          - legend: "{{format}} {{result}}"
            expr: sum by (format, result) (rate(duramen_distributor_requests_total[]))
      - title: Latency
        description: >-
          Time to process a write after its body has arrived. In a cluster, it includes the wait for a quorum.
        latency: {of: duramen_distributor_push_duration_seconds}

  - panels:
      - title: Top tenants
        description: Samples per second of the 10 tenants that send the most.
        unit: short
        queries:
          - legend: "{{tenant}}"
            expr: topk(10, sum by (tenant) (rate(duramen_distributor_received_samples_total[])))
      - title: Discarded samples
        description: Samples per second that are rejected with 400, by reason. Clients do not retry them.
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
          - legend: "{{tenant}}"
            expr: sum by (tenant) (rate(duramen_distributor_rate_limited_samples_total[]))

  - panels:
      - title: Rejected requests
        description: Requests of any kind that are rejected because of overload (503) or access control (401 and 403).
        unit: reqps
        queries:
          - legend: overload
            expr: sum(rate(duramen_http_rejected_requests_total[]))
          - legend: access control
            expr: sum(rate(duramen_auth_rejected_requests_total[]))
      - title: Writes without data health
        description: Writes that data health ignores, because too many tenants write. Their clients raise no alerts.
        unit: reqps
        queries:
          - legend: untracked
            expr: sum(rate(duramen_distributor_untracked_requests_total[]))
      - title: Series cache hit ratio
        description: Fraction of written series that are found in the cache. Misses cost several times as much CPU.
        unit: percentunit
        queries:
          - legend: "{{instance}}"
            expr: >-
              rate(duramen_distributor_series_cache_hits_total[])
              / (rate(duramen_distributor_series_cache_hits_total[]) +
              rate(duramen_distributor_series_cache_misses_total[]))
      - title: Series cache usage
        description: Used fraction of distributor.series_cache_bytes.
        unit: percentunit
        queries:
          - legend: "{{instance}}"
            expr: duramen_distributor_series_cache_budget_used_bytes / duramen_distributor_series_cache_budget_bytes

  - title: Replication and HA pairs
    panels:
      - title: Failed writes by ingester
        description: Fraction of the writes to each ingester that fail. Clients see no error while a quorum succeeds.
        unit: percentunit
        empty: Clusters only
        queries:
          - legend: "{{member}}"
            expr: >-
              sum by (member) (rate(duramen_replication_subrequest_failures_total[]))
              / sum by (member) (rate(duramen_replication_subrequests_total[]))
      - title: Writes without a quorum
        description: >-
          Writes that failed with 503 because too few ingesters stored them.
        unit: reqps
        empty: Clusters only
        queries:
          - legend: no quorum
            expr: sum(rate(duramen_replication_no_quorum_total[]))
      - title: HA pairs
        description: >-
          Prometheus HA pairs that the voting ingesters track. A flapping pair had at least 6 leaders in 15 minutes.
        unit: none
        queries:
          - legend: pairs
            expr: max(duramen_ha_pairs)
          - legend: flapping
            expr: max(duramen_ha_flapping_pairs)

  - title: Ingesters
    panels:
      - title: Series per ingester
        description: Series in the memory of each ingester. Each replica counts, so do not add up the lines.
        unit: short
        queries:
          - legend: "{{instance}}"
            expr: duramen_ingester_memory_series
      - title: Samples per ingester
        description: Samples per second that each ingester stores. Each replica counts, so do not add up the lines.
        unit: short
        queries:
          - legend: "{{instance}}"
            expr: sum by (instance) (rate(duramen_ingester_ingested_samples_total[]))
      - title: Append latency
        description: Time that each ingester needs to store the samples of one write.
        latency: {of: duramen_ingester_push_duration_seconds, by: instance}

  - panels:
      - title: WAL sync latency
        description: Duration of WAL syncs. High values indicate a slow disk.
        latency: {of: duramen_ingester_wal_sync_duration_seconds, by: instance}
      - title: WAL size
        description: Size of the WALs and head chunk files. It determines the restart time.
        unit: bytes
        queries:
          - legend: "{{instance}}"
            expr: duramen_ingester_wal_bytes
      - title: Disk errors
        description: Failed WAL syncs and reopened TSDBs per minute. Any value above 0 indicates a faulty or full disk.
        unit: opm
        queries:
          - legend: failed syncs
            expr: 60 * sum(rate(duramen_ingester_wal_sync_failures_total[]))
          - legend: reopened TSDBs
            expr: 60 * sum(rate(duramen_ingester_reopens_total[]))
