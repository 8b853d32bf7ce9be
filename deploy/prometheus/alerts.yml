# Alerts about Duramen, for the Prometheus that scrapes it. None of them asks Duramen itself, so that they fire when it is
# down. A single node evaluates them over its own metrics as well, all but DuramenDown. What to do: docs/operations.md.
groups:
  - name: duramen
    rules:
      - alert: DuramenDown
        expr: up{job="duramen"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Duramen on {{ $labels.instance }} does not answer.
          description: Senders keep about two hours of samples; after that they are lost. Look at the process and its log.

      # duramen_health_check_status has the checks of /healthz: 0 is ok, 1 is warning, 2 is failing.
      - alert: DuramenWritesFailing
        expr: max without (check) (duramen_health_check_status{check=~"writes|ingester writes"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Writes on {{ $labels.instance }} are failing or stalled.
          description: >-
            Prometheus retries for about two hours and then drops samples. /healthz reports the last error.

      - alert: DuramenDiskNearlyFull
        expr: >-
          duramen_ingester_volume_free_bytes / duramen_ingester_volume_size_bytes
          and ignoring (check) duramen_health_check_status{check="disk space"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The data volume of {{ $labels.instance }} has only {{ $value | humanizePercentage }} free.
          description: >-
            Free space is less than 5% of the volume above ingester.min_free_bytes. Below that setting, writes get 503.
            Enlarge the volume, or find out why blocks are not uploaded.

      - alert: DuramenFileDescriptorsLow
        expr: duramen_health_check_status{check="file descriptors"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Duramen on {{ $labels.instance }} is running out of file descriptors.
          description: Near the limit, writes of new tenants get 503. Raise the open file limit (ulimit -n).

      - alert: DuramenBucketUnavailable
        expr: >-
          duramen_health_check_status{check="bucket"} > 0
          unless ignoring (check) duramen_bucket_identity_mismatch == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Duramen on {{ $labels.instance }} cannot access the bucket.
          description: >-
            Queries of older samples fail, and blocks stay on the local disk. /healthz reports the error. Check the
            endpoint and the credentials.

      - alert: DuramenBucketNotWritable
        expr: >-
          duramen_health_check_status{check="bucket writes"} > 0
          unless ignoring (check) duramen_health_check_status{check="bucket"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Duramen on {{ $labels.instance }} cannot write to the bucket.
          description: >-
            Blocks stay on the local disk until it is full. /healthz reports the error. Check the permissions and the
            quota of the bucket.

      - alert: DuramenZoneDown
        expr: count by (cluster, namespace, job) (duramen_health_check_status{check="zones"} > 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A zone of ingesters is unavailable to {{ $value }} Duramen instances.
          description: >-
            Writes and queries fail if too many zones are down. Do not restart another zone. The Cluster page lists the
            unreachable ingesters.

      - alert: DuramenMembersUnreachable
        expr: >-
          count by (cluster, namespace, job) (
            duramen_health_check_status{check="peers"} > 0
            unless ignoring (check) duramen_health_check_status{check="zones"} > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} Duramen instances cannot reach another member of the cluster."
          description: The Cluster page lists the unreachable members.

      - alert: DuramenOverridesNotLoaded
        expr: duramen_health_check_status{check="limits"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Duramen on {{ $labels.instance }} cannot load the overrides file.
          description: >-
            The previous limits still apply, but the process will not start with this file. /healthz reports the error.

      - alert: DuramenAlertmanagerUnreachable
        expr: duramen_health_check_status{check="alertmanager"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Duramen on {{ $labels.instance }} cannot deliver notifications to an Alertmanager.
          description: The log reports the Alertmanager and the error. The Alerts page shows the firing alerts.

      # Covers every check that has no alert of its own.
      - alert: DuramenHealthCheckFailing
        expr: >-
          duramen_health_check_status{
            check!~"writes|ingester writes|disk space|file descriptors|bucket|bucket writes",
            check!~"zones|peers|limits|tenant limits|rules|alertmanager"
          } > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The health check "{{ $labels.check }}" on {{ $labels.instance }} does not pass.
          description: /healthz and the log report the cause.

      - alert: DuramenTenantRateLimited
        expr: >-
          sum by (tenant) (rate(duramen_distributor_rate_limited_samples_total[3m]))
          / sum by (tenant) (rate(duramen_distributor_received_samples_total[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The rate limit rejects {{ $value | humanizePercentage }} of the samples of tenant {{ $labels.tenant }}.
          description: >-
            The samples are lost unless the client retries on 429. Raise ingestion_rate for the tenant, or send less.

      - alert: DuramenTenantSeriesLimit
        expr: sum by (tenant) (rate(duramen_distributor_refused_samples_total{reason="series_limit"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tenant {{ $labels.tenant }} has reached its series limit.
          description: Samples of new series are discarded. Raise max_series for the tenant, or send fewer series.

      - alert: DuramenBucketRefused
        expr: duramen_bucket_identity_mismatch == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The bucket of {{ $labels.instance }} is not the one that was used before.
          description: >-
            Older samples cannot be queried and nothing is shipped. Is its volume mounted, was it emptied, is its name
            right? /healthz says what was found.

      - alert: DuramenBlocksNotShipped
        expr: duramen_ingester_oldest_unshipped_block_age_seconds > 7200
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A block on {{ $labels.instance }} waits for the bucket since {{ $value | humanizeDuration }}.
          description: >-
            Nothing is lost as long as the disk has room. The log and /healthz name the error of the bucket.

      - alert: DuramenTenantNotCut
        expr: duramen_ingester_longest_head_seconds > 6 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A tenant on {{ $labels.instance }} has {{ $value | humanizeDuration }} in memory.
          description: A head is cut every two hours. Memory and the time of a restart grow until it is; look at the log.

      - alert: DuramenDamagedTenant
        expr: duramen_ingester_damaged_tenants > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} tenants on {{ $labels.instance }} have a damaged log or block."
          description: >-
            What was damaged is kept aside, and queries over it fail by name. The page of the process and the log say what
            it is.

      - alert: DuramenWriteLogFails
        expr: increase(duramen_ingester_wal_sync_failures_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: The write log on {{ $labels.instance }} does not reach the disk.
          description: Writes of the tenant get 503 and its log is opened anew. A disk that fails to sync should be replaced.

      - alert: DuramenRefusesSamples
        expr: sum by (tenant, reason) (rate(duramen_distributor_refused_samples_total{reason!="series_limit"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Samples of tenant {{ $labels.tenant }} are refused, reason {{ $labels.reason }}.
          description: >-
            Senders do not send them again, so they are lost. The sender's log has the text of the answer, which names a
            series.

      - alert: DuramenQueriesFail
        expr: >-
          sum by (instance, kind) (rate(duramen_querier_errors_total{kind=~"unavailable|corrupt|internal"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Queries on {{ $labels.instance }} fail, kind {{ $labels.kind }}.
          description: The answers name what could not be read.

      - alert: DuramenFault
        expr: >-
          increase(duramen_http_panics_total[15m]) > 0
          or increase(duramen_ingester_silent_drops_total[15m]) > 0
          or increase(duramen_manifest_corrupt_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Something on {{ $labels.instance }} happened that must not.
          description: Please report it, with the log around the time.

      - alert: DuramenBlockMissing
        expr: duramen_reconcile_damaged_blocks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Objects of {{ $value }} listed blocks are missing in the bucket of {{ $labels.instance }}.
          description: >-
            Queries over these blocks fail. The log names them; bring the objects back from a backup.

      - alert: DuramenForeignDeletion
        expr: duramen_reconcile_foreign_deletions > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Somebody else deletes {{ $value }} listed blocks in the bucket of {{ $labels.instance }}.
          description: >-
            Their samples are in no other block. Stop the compactor or the retention of Cortex, Mimir or Thanos, and delete
            the marks that it has put. The log names the blocks.

      - alert: DuramenBlockNotListed
        expr: sum by (instance, reason) (duramen_reconcile_excluded_blocks{reason=~"uncovered_output|doubtful"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The bucket of {{ $labels.instance }} holds {{ $value }} blocks that no query sees, reason {{ $labels.reason }}.
          description: >-
            They are left as they are. The log names them and says why they are not taken into the manifest.

      - alert: DuramenNotReconciled
        expr: >-
          duramen_reconcile_failing_tenants > 0
          or (time() - duramen_reconcile_last_scan_timestamp_seconds > 7200 and duramen_reconcile_last_scan_timestamp_seconds > 0)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Tenants on {{ $labels.instance }} are not compared with what is in the bucket.
          description: >-
            Blocks whose announcement was lost stay invisible, and objects that nobody needs stay. The log names the error.

      - alert: DuramenSeriesCacheFull
        expr: >-
          rate(duramen_distributor_series_cache_misses_total[10m])
          / (rate(duramen_distributor_series_cache_misses_total[10m]) + rate(duramen_distributor_series_cache_hits_total[10m])) > 0.1
          and max_over_time(duramen_distributor_series_cache_budget_used_bytes[10m])
          >= 0.95 * duramen_distributor_series_cache_budget_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The series cache of {{ $labels.instance }} is full, and {{ $value | humanizePercentage }} of the lookups miss.
          description: >-
            No samples are lost, but uncached series cost several times the CPU. Raise distributor.series_cache_bytes, or
            configure the load balancer to send each remote-write client to one distributor.

      - alert: DuramenNotCompacted
        expr: duramen_compactor_oldest_uncompacted_range_age_seconds > 12 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Blocks in the bucket of {{ $labels.instance }} wait for compaction since {{ $value | humanizeDuration }}.
          description: >-
            Queries are right and become slower. The page /compactor names the tenant, what is left alone there, and what to do.

      - alert: DuramenRulesBehind
        expr: duramen_ruler_behind_seconds > 120
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Rules on {{ $labels.instance }} are {{ $value | humanizeDuration }} behind.
          description: >-
            Alerts are late. After ten minutes evaluations are given up, and recorded series have gaps. The page of the alerts
            and the log name the groups and the reason.

      - alert: DuramenRulesWaiting
        expr: duramen_ruler_waiting_groups > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} rule groups on {{ $labels.instance }} are waiting for the end of a write outage."
          description: >-
            Their alerts are delayed. Check that a distributor is ready and that writes succeed. /api/v1/rule_groups
            shows the reason for each group.

      - alert: DuramenRuleFileNotLoaded
        expr: duramen_ruler_failed_rule_files > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} rule files on {{ $labels.instance }} failed to load."
          description: >-
            The previous rules of such a file are evaluated until the next restart, and none after it. The log
            shows the file and the error. Correct the file, and verify it with -config.check.

      - alert: DuramenAlertsNotSent
        expr: >-
          (sum by (instance) (increase(duramen_ruler_notification_failures_total[10m])) > 0
          or sum by (instance) (increase(duramen_ruler_notifications_dropped_total{reason!="stopped"}[10m])) > 0)
          unless sum by (instance) (increase(duramen_ruler_notifications_sent_total[10m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No Alertmanager takes the alerts of {{ $labels.instance }}.
          description: >-
            Nobody is told of what fires. The log names the Alertmanagers and what they answer; until one takes alerts again,
            look at the page of the alerts.
