title: Reads
description: The read path, from the queriers to the ingesters, the store-gateways and the caches.
rows:
  - title: Queriers
    panels:
      - title: Requests
        description: Prometheus API requests by endpoint. Rule queries are not included.
        unit: reqps
        queries:
          - legend: "{{route}}"
            expr: sum by (route) (rate(duramen_querier_request_duration_seconds_count[]))
      - title: Latency
        description: Duration of requests by endpoint, including the time in the queue.
        latency: {of: duramen_querier_request_duration_seconds, by: route}
      - title: Errors
        description: Failed requests. The kinds unavailable, corrupt and internal are server-side faults.
        unit: reqps
        none: {legend: No errors, if: duramen_querier_running_queries}
        queries:
          - legend: "{{kind}}"
            expr: sum by (kind) (rate(duramen_querier_errors_total[]))

  - panels:
      - title: Concurrency
        description: Queries that run or wait for a slot. The Activity page of the web UI lists them.
        unit: none
        queries:
          - legend: running
            expr: sum(duramen_querier_running_queries)
          - legend: running, large
            expr: sum(duramen_querier_running_large_queries)
          - legend: queued
            expr: sum(duramen_querier_queued_queries)
      - title: Queue time
        description: Time that queries wait for a slot. If it stays high, add queriers or CPUs.
        latency: {of: duramen_querier_queue_duration_seconds}
      - title: Rejected queries
        description: Queries that are rejected or aborted to protect the querier.
        unit: reqps
        queries:
          - legend: queue full
            expr: sum(rate(duramen_querier_queue_full_total[]))
          - legend: too large
            expr: sum(rate(duramen_querier_too_large_queries_total[]))
          - legend: out of memory
            expr: sum(rate(duramen_querier_memory_aborts_total[]))
          - legend: blocked
            expr: sum(rate(duramen_querier_blocked_queries_total[]))

  - panels:
      - title: Pieces of split queries
        description: Pieces of large queries per second, by outcome. A failed piece is retried on another querier.
        unit: reqps
        queries:
          - legend: "{{outcome}}"
            expr: sum by (outcome) (rate(duramen_querier_pieces_total[]))
      - title: Running and queued pieces
        description: Pieces that queriers evaluate, and pieces that wait for a slot. If they stay queued, add queriers.
        unit: short
        queries:
          - legend: running
            expr: sum(duramen_querier_running_pieces)
          - legend: queued
            expr: sum(duramen_querier_queued_pieces)
      - title: Evaluations in the Prometheus engine
        description: >-
          Queries that were not evaluated entirely over arrays, by reason. They need more CPU time. Run a query with
          stats=storage to see which part is affected.
        unit: reqps
        none: {legend: All queries use arrays, if: duramen_querier_running_queries}
        queries:
          - legend: "{{reason}}"
            expr: sum by (reason) (rate(duramen_querier_evaluations_total{arrays!="all"}[]))
      - title: Days read by long queries
        description: >-
          Days per second that selectors read from rollups, and raw by reason. Raw days need more CPU time. Run a query
          with stats=storage to see its days.
        unit: short
        none: {legend: No long queries, if: duramen_querier_running_queries}
        queries:
          - legend: rollup
            expr: sum(rate(duramen_querier_day_reads_total{source="rollup"}[]))
          - legend: "raw: {{reason}}"
            expr: sum by (reason) (rate(duramen_querier_day_reads_total{source="raw"}[]))

  - title: Recent data
    panels:
      - title: Series read from ingesters
        description: Series per second that each ingester sends. A query reads 2 replicas, so do not add up the lines.
        unit: short
        empty: Clusters only
        queries:
          - legend: "{{instance}}"
            expr: rate(duramen_ingester_server_read_sent_series_total[])
      - title: Quorum latency
        description: Time to find a quorum of zones for a query. High values indicate slow or unavailable ingesters.
        latency: {of: duramen_fanout_open_duration_seconds}
        empty: Clusters only
      - title: Zone failovers
        description: >-
          Queries that used another zone because an ingester failed or was slow, and those that found no quorum.
        unit: reqps
        empty: Clusters only
        queries:
          - legend: ingester failed
            expr: sum(rate(duramen_fanout_failovers_total[]))
          - legend: ingester slow
            expr: sum(rate(duramen_fanout_hedges_total[]))
          - legend: no quorum
            expr: sum(rate(duramen_fanout_no_quorum_total[]))

  - title: Older data
    panels:
      - title: Store-gateway calls
        description: Calls from queriers to store-gateways, by outcome. With -target=all, queriers read blocks directly.
        unit: reqps
        empty: Store-gateways only
        queries:
          - legend: "{{outcome}}"
            expr: sum by (outcome) (rate(duramen_storegateway_client_calls_total[]))
      - title: Chunks read from blocks
        description: Chunk bytes that each instance reads from blocks for queries.
        unit: Bps
        queries:
          - legend: "{{instance}}"
            expr: rate(duramen_reader_chunk_bytes_total[])
      - title: Chunk buffer usage
        description: Used fraction of the chunk buffers. At 100%, queries wait.
        unit: percentunit
        queries:
          - legend: "{{instance}}"
            expr: duramen_chunk_pool_used_bytes / duramen_chunk_pool_limit_bytes

  - title: Caches
    panels:
      - title: Result cache hit ratio
        description: Fraction of the steps of cacheable range queries that come from the result cache.
        unit: percentunit
        queries:
          - legend: hits
            expr: >-
              sum(rate(duramen_querier_range_steps_total{source="cache"}[]))
              / sum(rate(duramen_querier_range_steps_total[]))
      - title: Index cache hit ratio
        description: Fraction of lookups that the in-memory caches of the series index serve.
        unit: percentunit
        queries:
          - legend: "{{cache}}"
            expr: >-
              sum by (cache) (rate(duramen_cache_memory_hits_total[]))
              / (sum by (cache) (rate(duramen_cache_memory_hits_total[]))
              + sum by (cache) (rate(duramen_cache_memory_misses_total[])))
      - title: Source of block data
        description: >-
          Bytes of blocks that queries read from the disk cache and from the bucket. With a filesystem bucket, the disk
          cache is off by default.
        unit: Bps
        queries:
          - legend: disk cache
            expr: sum(rate(duramen_cache_ranges_disk_bytes_total[]))
          - legend: bucket
            expr: sum(rate(duramen_cache_ranges_fetched_bytes_total[]))
