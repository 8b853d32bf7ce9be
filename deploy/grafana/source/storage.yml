title: Storage and compaction
description: Block uploads, requests to the bucket, compaction and bucket scans.
rows:
  - stats: true
    panels:
      - title: Oldest waiting block
        description: Age of the oldest block that is not uploaded. An alert fires at 2 hours.
        unit: s
        red: 7200
        queries:
          - expr: max(duramen_ingester_oldest_unshipped_block_age_seconds)
      - title: Compaction lag
        description: Longest time that the compaction of a tenant has been overdue. An alert fires at 12 hours.
        unit: s
        red: 43200
        queries:
          - expr: max(duramen_compactor_oldest_uncompacted_range_age_seconds)
      - title: Corrupt tenants
        description: Tenants with a corrupt WAL or block, on the ingester that has the most.
        unit: none
        red: 1
        queries:
          - expr: max(duramen_ingester_corrupt_tenants)
      - title: Missing blocks
        description: Blocks whose objects are missing from the bucket. Queries that read them fail.
        unit: none
        red: 1
        queries:
          - expr: sum(duramen_reconcile_corrupt_blocks)
      - title: Pending deletions
        description: Series deletions that are hidden from queries, but not yet erased from all blocks.
        unit: none
        queries:
          - expr: sum(duramen_compactor_pending_deletions)

  - title: Ingesters
    panels:
      - title: Head range
        description: Longest time range that a tenant has in memory. It normally stays below about 3 hours.
        unit: s
        queries:
          - legend: "{{instance}}"
            expr: duramen_ingester_max_head_range_seconds
      - title: Uploads
        description: Block uploads per minute. Each replica uploads its own block.
        unit: opm
        queries:
          - legend: uploaded
            expr: 60 * sum(rate(duramen_ingester_shipper_uploads_total[]))
          - legend: failed attempts
            expr: 60 * sum(rate(duramen_ingester_shipper_upload_failures_total[]))
      - title: Blocks waiting for upload
        description: Local blocks that are not in the bucket yet.
        unit: none
        queries:
          - legend: "{{instance}}"
            expr: duramen_ingester_unshipped_blocks
      - title: Usable disk space
        description: Free space above ingester.min_free_bytes. At 0, the ingester rejects writes.
        unit: bytes
        queries:
          - legend: "{{instance}}"
            expr: duramen_ingester_volume_free_bytes - duramen_ingester_volume_min_free_bytes

  - title: Bucket
    panels:
      - title: Bucket operations
        description: Object storage operations by type.
        unit: ops
        queries:
          - legend: "{{operation}}"
            expr: sum by (operation) (rate(duramen_bucket_operations_total[]))
      - title: Bucket failures
        description: Failed operations. Missing objects, conflicts and canceled requests do not count.
        unit: ops
        none: {legend: No failures, if: duramen_bucket_operations_total}
        queries:
          - legend: "{{operation}}"
            expr: sum by (operation) (rate(duramen_bucket_operation_failures_total[]))
      - title: Bucket latency
        description: Duration of operations. For reads, it is the time until the response starts.
        latency: {of: duramen_bucket_operation_duration_seconds, by: operation}
      - title: Bucket traffic
        description: Bytes that are sent to and received from object storage.
        unit: Bps
        queries:
          - legend: "{{operation}}"
            expr: sum by (operation) (rate(duramen_bucket_transferred_bytes_total[]))

  - title: Compaction
    panels:
      - title: Compaction lag over time
        description: >-
          Longest time that the compaction of a tenant has been overdue. Up to 5 hours is normal while a day is
          compacted.
        unit: s
        queries:
          - legend: "{{instance}}"
            expr: duramen_compactor_oldest_uncompacted_range_age_seconds
      - title: Pending jobs
        description: Planned and running jobs. If they accumulate without failures, raise compactor.concurrency.
        unit: none
        queries:
          - legend: "{{instance}}"
            expr: duramen_compactor_pending_jobs
      - title: Stuck tenants
        description: Tenants whose jobs or scans keep failing. The Storage page of the web UI shows their errors.
        unit: none
        queries:
          - legend: "{{instance}}"
            expr: duramen_compactor_stuck_tenants
      - title: Finished jobs
        description: Compaction jobs per minute. Jobs that became obsolete, moved or were stopped are not shown.
        unit: opm
        queries:
          - legend: done
            expr: 60 * sum(rate(duramen_compactor_jobs_total{outcome="done"}[]))
          - legend: failed
            expr: 60 * sum(rate(duramen_compactor_jobs_total{outcome!~"done|stale|moved|stopped"}[]))

  - panels:
      - title: Job duration
        description: Average duration of the jobs that finished in the last hour.
        unit: s
        queries:
          - legend: "{{kind}}"
            expr: >-
              sum by (kind) (rate(duramen_compactor_job_duration_seconds_sum[1h]))
              / (sum by (kind) (rate(duramen_compactor_job_duration_seconds_count[1h])) > 0)
      - title: Compacted samples
        description: Samples per second. The input includes all replicas, which compaction drops as duplicates.
        unit: short
        queries:
          - legend: "{{kind}}"
            expr: sum by (kind) (rate(duramen_compactor_samples_total[]))
      - title: Skipped blocks
        description: Blocks that compaction skips. The Storage page of the web UI explains each block.
        unit: none
        none: {legend: No skipped blocks, if: duramen_compactor_pending_jobs}
        queries:
          - legend: "{{reason}}"
            expr: sum by (reason) (duramen_compactor_skipped_blocks) > 0

  - title: Manifests and retention
    panels:
      - title: Manifest updates
        description: Updates of the block lists of tenants per minute. Conflicts are normal, and are retried.
        unit: opm
        queries:
          - legend: "{{outcome}}"
            expr: 60 * sum by (outcome) (rate(duramen_manifest_writes_total[]))
      - title: Bucket scans
        description: Scans per minute that compare the manifest of a tenant with the bucket.
        unit: opm
        queries:
          - legend: "{{outcome}}"
            expr: 60 * sum by (outcome) (rate(duramen_reconcile_tenant_scans_total[]))
      - title: Deleted blocks
        description: >-
          Blocks per minute that retention drops from a manifest, and obsolete blocks that are deleted from the bucket.
        unit: opm
        queries:
          - legend: expired
            expr: 60 * sum(rate(duramen_compactor_expired_blocks_total[]))
          - legend: rewritten for retention by selector
            expr: 60 * sum(rate(duramen_compactor_retention_rewrites_total[]))
          - legend: deleted
            expr: 60 * sum(rate(duramen_reconcile_deleted_blocks_total[]))
