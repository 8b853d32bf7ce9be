# Alerting rules for Duramen. Load them into a Prometheus server that scrapes Duramen. They use only scraped metrics and
# never query Duramen, so they also fire while it is down.
#
# One Prometheus server may scrape several clusters. Every aggregation and every "on" clause must therefore keep the
# labels cluster, namespace and job. These labels may be absent.
#
# Each alert needs a section in docs/operations/runbooks.md, and a firing and a non-firing case in alerts_test.yml.
#
# Duramen embeds this file and also evaluates it itself; see alerts.go. It keeps only recent samples in memory, so
# expressions must not use offsets, subqueries or ranges longer than 15 minutes. In a cluster, each member evaluates the
# expressions that have a range, so these must not compare instances.
groups:
  - name: duramen
    rules:
      - alert: DuramenDown
        expr: up{job="duramen"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendown
          summary: Duramen instance {{ $labels.instance }} is down.
          description: >-
            Prometheus cannot scrape the instance. If writes fail too, remote-write clients retry for about 2 hours and
            then drop samples. Check that the process is running, and read its log.

      # duramen_health_check_status reports the state of each /healthz check: 0 is ok, 1 is warning, 2 is failing.
      - alert: DuramenWritesFailing
        expr: max without (check) (duramen_health_check_status{check=~"writes|ingester writes"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenwritesfailing
          summary: Writes on {{ $labels.instance }} are failing or stalled.
          description: >-
            Writes keep returning server errors, or a write is hanging. Prometheus retries for about 2 hours and then
            drops samples. Check /healthz for the last error.

      - alert: DuramenDiskNearlyFull
        expr: >-
          duramen_ingester_volume_free_bytes / duramen_ingester_volume_size_bytes
          and ignoring (check) duramen_health_check_status{check="disk space"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendisknearlyfull
          summary: >-
            The data volume of ingester {{ $labels.instance }} has only {{ $value | humanizePercentage }} free space.
          description: >-
            Free space is below ingester.min_free_bytes plus 5% of the volume size. Below ingester.min_free_bytes,
            writes fail with HTTP 503. Enlarge the volume, and check that blocks are being uploaded.

      - alert: DuramenCertificateExpiring
        expr: duramen_health_check_status{check="certificates"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencertificateexpiring
          summary: A TLS certificate on {{ $labels.instance }} expires soon.
          description: >-
            Connections fail after the expiry. Check /healthz for the setting and the time.

      - alert: DuramenCertificateInvalid
        expr: duramen_health_check_status{check="certificates"} == 2
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencertificateinvalid
          summary: A TLS certificate on {{ $labels.instance }} has expired or cannot be loaded.
          description: >-
            New connections can fail. Search the log for "check=certificates" to find the setting.

      - alert: DuramenCrashingRepeatedly
        expr: duramen_recent_crashes >= 3
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencrashingrepeatedly
          summary: Duramen on {{ $labels.instance }} crashes repeatedly.
          description: >-
            The process has ended without a shutdown at least 3 times in an hour. Read its previous log.

      - alert: DuramenHealthCheckFlapping
        expr: >-
          changes(duramen_health_check_status{
            check=~"writes|ingester writes|ingester|disk space|file descriptors|memory pressure"
          }[15m]) >= 6
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhealthcheckflapping
          summary: The health check "{{ $labels.check }}" on {{ $labels.instance }} fails intermittently.
          description: >-
            Each failure is too short for the alert of the check. The log has the causes.

      - alert: DuramenMemoryNearLimit
        expr: duramen_health_check_status{check="memory pressure"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmemorynearlimit
          summary: Duramen on {{ $labels.instance }} is near its memory limit.
          description: >-
            Large queries fail with HTTP 503, and the largest tenants can lose their new series. Add memory, or limit
            the series of the tenant that has grown. The Tenants page shows the growth.

      - alert: DuramenSamplesDeferred
        expr: rate(duramen_ingester_deferred_samples_total[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramensamplesdeferred
          summary: Ingester {{ $labels.instance }} keeps rejecting samples for lack of memory.
          description: >-
            Senders retry these samples and fall behind. Prometheus drops them after about 2 hours. The log line
            "samples deferred for lack of memory" names the tenant and the cause.

      - alert: DuramenTenantMemoryExhausted
        expr: duramen_health_check_status{check="tenant memory"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantmemoryexhausted
          summary: A tenant has exhausted its memory account on {{ $labels.instance }}.
          description: >-
            Requests or rules of the tenant are failing. The log line "tenant denied memory" names the tenant and the
            setting to raise.

      - alert: DuramenFileDescriptorsLow
        expr: duramen_health_check_status{check="file descriptors"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenfiledescriptorslow
          summary: Duramen on {{ $labels.instance }} is running out of file descriptors.
          description: >-
            The process is close to its open file limit, or its tenants have no room to grow. The requests of some
            tenants must then take turns. Raise the limit (ulimit -n).

      - alert: DuramenBucketUnavailable
        expr: >-
          duramen_health_check_status{check="bucket"} > 0
          unless ignoring (check) duramen_bucket_identity_mismatch == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketunavailable
          summary: Duramen on {{ $labels.instance }} cannot access the bucket.
          description: >-
            Reads from object storage are failing. Queries for older samples fail, and new blocks stay on the local
            disk. Check /healthz for the error, then verify the endpoint and the credentials.

      - alert: DuramenBucketSlow
        expr: duramen_health_check_status{check="bucket latency"} > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketslow
          summary: The bucket responds slowly to {{ $labels.instance }}.
          description: >-
            Small requests take more than 2 seconds. Queries of old samples are slow or time out.

      - alert: DuramenBucketRequestsFailing
        expr: >-
          sum without (operation, kind) (rate(duramen_bucket_operation_failures_total[5m]))
          / sum without (operation, kind) (rate(duramen_bucket_operations_total[5m])) > 0.1
          unless ignoring (check) min_over_time(duramen_health_check_status{check=~"bucket.*"}[2m]) > 0
        for: 9m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketrequestsfailing
          summary: More than 10% of the bucket requests of {{ $labels.instance }} fail.
          description: >-
            The bucket fails intermittently, or denies access to some objects. The log has the errors.

      - alert: DuramenBucketNotWritable
        expr: >-
          duramen_health_check_status{check="bucket writes"} > 0
          unless ignoring (check) duramen_health_check_status{check="bucket"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketnotwritable
          summary: Duramen on {{ $labels.instance }} cannot write to the bucket.
          description: >-
            The bucket is readable, but a test object cannot be written or deleted. If uploads fail, blocks accumulate
            until the local disk is full. Check /healthz for the error, then verify the permissions and the quota of the
            bucket.

      - alert: DuramenZoneDown
        expr: count by (cluster, namespace, job) (duramen_health_check_status{check="zones"} > 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenzonedown
          summary: "{{ $value }} Duramen instances report that a zone of ingesters is unavailable."
          description: >-
            At least one zone has an unreachable ingester or no ingesters. Writes and queries fail if too many zones are
            down. Do not restart another zone. Restore the ingesters that the Cluster page lists as unreachable.

      - alert: DuramenRoleMissing
        expr: >-
          max by (cluster, namespace, job, role)
          (duramen_ring_members{role=~"distributor|querier|compactor", state=~"ACTIVE|READ_ONLY"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrolemissing
          summary: The cluster has no running {{ $labels.role }}.
          description: >-
            Start an instance with this role.

      - alert: DuramenMixedVersions
        expr: count by (cluster, namespace, job) (group by (cluster, namespace, job, version) (duramen_build_info)) > 1
        for: 6h
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmixedversions
          summary: The cluster has run {{ $value }} versions of Duramen for 6 hours.
          description: >-
            An upgrade or a rollback has not finished. Run duramenctl upgrade status to list the instances of each
            version, and replace the remaining ones.

      - alert: DuramenMembersUnreachable
        expr: >-
          count by (cluster, namespace, job) (
            duramen_health_check_status{check="peers"} > 0
            unless ignoring (check) duramen_health_check_status{check="zones"} > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmembersunreachable
          summary: "{{ $value }} Duramen instances cannot reach another cluster member."
          description: >-
            A member is down or cut off from the network, so it may not be doing its work. Find the member on the
            Cluster page, then check its process and its network connection.

      - alert: DuramenFilesDiffer
        expr: >-
          max by (cluster, namespace, job) (duramen_auth_credentials_hash != 0)
          != min by (cluster, namespace, job) (duramen_auth_credentials_hash != 0)
          or max by (cluster, namespace, job) (duramen_limits_overrides_hash != 0)
          != min by (cluster, namespace, job) (duramen_limits_overrides_hash != 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenfilesdiffer
          summary: Instances use different credentials files or overrides files.
          description: >-
            The result of a request depends on the instance that receives it.

      - alert: DuramenOverridesNotLoaded
        expr: duramen_health_check_status{check="limits"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenoverridesnotloaded
          summary: Duramen on {{ $labels.instance }} cannot load the overrides file.
          description: >-
            The file is unreadable or invalid. The previous limits still apply, but the process cannot restart with this
            file. Check /healthz for the error, and correct the file.

      - alert: DuramenCredentialsNotLoaded
        expr: duramen_health_check_status{check="credentials"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencredentialsnotloaded
          summary: Duramen on {{ $labels.instance }} cannot load the credentials file.
          description: >-
            The file is unreadable or invalid. The previous credentials still apply, so revoked tokens are still
            accepted and new tokens are rejected. Check /healthz for the error, and correct the file.

      - alert: DuramenIssuerKeysUnavailable
        expr: duramen_health_check_status{check="issuer keys"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenissuerkeysunavailable
          summary: Duramen on {{ $labels.instance }} cannot update the signing keys of a JWT issuer.
          description: >-
            JWTs with a new key get status 503, withdrawn keys are still accepted, and logins may fail. Check /healthz
            for the issuer and the error.

      - alert: DuramenExpiredTokenInUse
        expr: rate(duramen_auth_rejected_requests_total{reason="expired_token"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenexpiredtokeninuse
          summary: Clients of {{ $labels.instance }} keep sending an expired token.
          description: >-
            These requests get status 401, and Prometheus drops their samples. The log has the credential and the
            client's address. Give the client a new token, or extend "until" in the credentials file.

      - alert: DuramenAlertmanagerUnreachable
        expr: duramen_health_check_status{check="alertmanager"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenalertmanagerunreachable
          summary: The ruler on {{ $labels.instance }} cannot deliver notifications to an Alertmanager.
          description: >-
            Requests to at least one Alertmanager are failing, so notifications may be delayed or lost. Check the log
            for the Alertmanager and the error. Meanwhile, watch the Alerts page for firing alerts.

      # This alert covers every health check that has no dedicated alert. Checks such as "tenant limits" are
      # excluded because their alerts use more detailed metrics. The check "metric metadata" is excluded while a
      # bucket alert reports the cause.
      - alert: DuramenHealthCheckFailing
        expr: >-
          duramen_health_check_status{
            check!~"writes|ingester writes|disk space|file descriptors|bucket|bucket writes",
            check!~"memory pressure|tenant memory|ha pairs|series writers|merged streams|block repairs|backup",
            check!~"zones|peers|credentials|limits|tenant limits|rules|rule groups|alertmanager",
            check!~"certificates|bucket latency|issuer keys"
          } > 0
          unless (
            duramen_health_check_status{check="metric metadata"}
            and ignoring (check) duramen_health_check_status{check=~"bucket|bucket writes"} > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhealthcheckfailing
          summary: The health check "{{ $labels.check }}" on {{ $labels.instance }} is not passing.
          description: >-
            The check reports a warning or a failure. Check /healthz and the log for the cause and the impact.

      - alert: DuramenTenantRateLimited
        expr: >-
          sum by (cluster, namespace, job, tenant) (rate(duramen_distributor_rate_limited_samples_total[3m]))
          / sum by (cluster, namespace, job, tenant) (rate(duramen_distributor_received_samples_total[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantratelimited
          summary: >-
            The rate limit rejects {{ $value | humanizePercentage }} of the samples of tenant {{ $labels.tenant }}.
          description: >-
            The tenant exceeds its ingestion rate limit, so its clients retry and fall behind. They drop samples when
            their buffers are full. Raise ingestion_rate for the tenant, or send fewer samples.

      - alert: DuramenTenantSeriesLimit
        expr: >-
          sum by (cluster, namespace, job, tenant)
          (rate(duramen_distributor_discarded_samples_total{reason="series_limit"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantserieslimit
          summary: Tenant {{ $labels.tenant }} has reached its series limit or its share of memory.
          description: >-
            Samples of new series are discarded. Existing series are not affected. Send fewer series, or raise
            max_global_series_per_user for the tenant. If the log says "lack of memory", add memory instead.

      - alert: DuramenRequestsRejected
        expr: sum without (reason) (rate(duramen_http_rejected_requests_total{reason!="body_timeout"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrequestsrejected
          summary: >-
            Duramen on {{ $labels.instance }} rejects requests because too many are in flight.
          description: >-
            Requests exceed server.max_inflight_bytes or server.max_connections, and fail with HTTP 503. Search the log
            for "request rejected to protect other clients" to find the client.

      - alert: DuramenConnectionsEvicted
        expr: rate(duramen_http_evicted_connections_total[3m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenconnectionsevicted
          summary: >-
            Duramen on {{ $labels.instance }} closes idle connections to make room for new ones.
          description: >-
            Clients must reconnect, and some requests may fail. Find the client that opens too many connections, or
            raise server.max_connections and the open file limit.

      - alert: DuramenTenantLimitNear
        expr: duramen_ingester_tenants / (duramen_ingester_max_tenants > 0) >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantlimitnear
          summary: >-
            Ingester {{ $labels.instance }} has {{ $value | humanizePercentage }} of its maximum number of tenants.
          description: >-
            At the limit, writes for new tenants fail with HTTP 503. Delete unwanted tenants, or raise
            ingester.max_tenants.

      - alert: DuramenDataHealthNotRecorded
        expr: >-
          rate(duramen_usage_health_recording_failures_total[5m]) > 0
          or rate(duramen_distributor_untracked_requests_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendatahealthnotrecorded
          summary: Duramen on {{ $labels.instance }} cannot record the data health of the tenants.
          description: Alerts about silent and rejected clients may not fire. Check the log for the error.

      - alert: DuramenUsageNotRecorded
        expr: rate(duramen_usage_recording_failures_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenusagenotrecorded
          summary: The ruler on {{ $labels.instance }} cannot record the usage of the tenants.
          description: >-
            The usage series have a gap, so bills may be too low. Check the log for the error.

      - alert: DuramenBucketIdentityMismatch
        expr: duramen_bucket_identity_mismatch == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketidentitymismatch
          summary: Duramen on {{ $labels.instance }} sees a different bucket than before (bucket identity mismatch).
          description: >-
            The configured bucket is not the bucket that this instance used before. Queries for older samples fail, and
            no blocks are uploaded. Check /healthz for details. Verify that the bucket name is correct, that its volume
            is mounted, and that the bucket was not emptied.

      - alert: DuramenBlocksNotShipped
        expr: duramen_ingester_oldest_unshipped_block_age_seconds > 7200
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenblocksnotshipped
          summary: >-
            Ingester {{ $labels.instance }} has a block that is still not uploaded after
            {{ $value | humanizeDuration }}.
          description: >-
            Blocks are accumulating on the local disk. No samples are lost while the disk has free space. Check /healthz
            and the log for the upload error.

      - alert: DuramenHeadCompactionStalled
        expr: duramen_ingester_max_head_range_seconds > 6 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenheadcompactionstalled
          summary: Head compaction is stalled on ingester {{ $labels.instance }}.
          description: >-
            The TSDB head of a tenant spans {{ $value | humanizeDuration }}, although head compaction normally runs
            every 2 hours. Memory usage and restart time grow until it succeeds. Search the log for
            "head compaction failed".

      - alert: DuramenTenantDataCorrupt
        expr: duramen_ingester_corrupt_tenants > 0
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantdatacorrupt
          summary: Ingester {{ $labels.instance }} has corrupt or missing data for {{ $value }} tenants.
          description: >-
            The ingester found a corrupt WAL, a corrupt block or missing files, and quarantined any corrupt data.
            Samples may be lost, and queries for the affected time range may fail or return a warning. Check /healthz
            and the log for details.

      - alert: DuramenWALSyncFailing
        expr: increase(duramen_ingester_wal_sync_failures_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenwalsyncfailing
          summary: Ingester {{ $labels.instance }} failed to sync the WAL to disk.
          description: >-
            A WAL sync failed in the last 15 minutes. Writes for the affected tenants fail with HTTP 503 while their WAL
            is reopened. Check the kernel log and the free disk space. Replace the disk if it is faulty.

      - alert: DuramenSamplesDiscarded
        expr: >-
          sum by (cluster, namespace, job, tenant, reason)
          (rate(duramen_distributor_discarded_samples_total{reason!="series_limit"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramensamplesdiscarded
          summary: Samples of tenant {{ $labels.tenant }} are being discarded with reason {{ $labels.reason }}.
          description: >-
            Remote-write clients do not retry discarded samples, so the samples are lost. Check the log of the client
            for the error response, which includes an example series.

      - alert: DuramenDiskCacheFailing
        # A hanging disk returns no errors, but disables the cache.
        expr: >-
          sum without (operation) (rate(duramen_cache_disk_failures_total[5m])) > 0
          or max_over_time(duramen_cache_disk_disabled[2m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendiskcachefailing
          summary: The disk cache of {{ $labels.instance }} fails.
          description: >-
            Queries read from the bucket instead, which is slower and costs more. The log has the error.

      - alert: DuramenQueriesFailing
        expr: >-
          sum by (cluster, namespace, job, instance, kind)
          (rate(duramen_querier_errors_total{kind=~"unavailable|corrupt|internal"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenqueriesfailing
          summary: Queries on {{ $labels.instance }} are failing with errors of kind {{ $labels.kind }}.
          description: >-
            Queries fail because of a server-side fault, so dashboards and API clients receive errors. Run a failing
            query and read the error response, which identifies the cause.

      - alert: DuramenReadsIncomplete
        expr: increase(duramen_querier_incomplete_reads_total{outcome=~"continued|rejected"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenreadsincomplete
          summary: Samples may be missing from reads on {{ $labels.instance }}.
          description: >-
            Rules use incomplete data, or remote read and federation fail. Search the log for "read is incomplete",
            which reports the tenant and the cause.

      - alert: DuramenQueryPiecesFailing
        expr: rate(duramen_querier_pieces_total{outcome="failed"}[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenquerypiecesfailing
          summary: Other queriers fail to evaluate the pieces of queries from {{ $labels.instance }}.
          description: >-
            The pieces are retried on other queriers, so large queries are slower. The log of this instance names the
            failing querier and the error.

      - alert: DuramenTracesNotExported
        expr: rate(duramen_tracing_dropped_spans_total{reason="export_failed"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentracesnotexported
          summary: Duramen on {{ $labels.instance }} cannot export traces.
          description: >-
            The collector is unreachable or rejects spans. Samples and queries are not affected.

      - alert: DuramenHTTPHandlerPanicked
        expr: increase(duramen_http_panics_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhttphandlerpanicked
          summary: An HTTP handler panicked on {{ $labels.instance }}.
          description: >-
            A handler panicked in the last 15 minutes. The request failed, but the process is still running. This is a
            bug. Search the log for "handler panicked", and report the bug with the stack trace.

      - alert: DuramenTSDBDroppedSamples
        expr: increase(duramen_ingester_silent_drops_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentsdbdroppedsamples
          summary: The TSDB of ingester {{ $labels.instance }} silently dropped samples.
          description: >-
            The TSDB accepted samples and then dropped them in the last 15 minutes. The ingester detected this, and
            either stored the samples again or rejected them with an error. This is a bug. Report it with the log from
            that time.

      - alert: DuramenManifestCorrupt
        expr: increase(duramen_manifest_corrupt_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmanifestcorrupt
          summary: Duramen on {{ $labels.instance }} found a corrupt manifest (a tenant's block list) in the bucket.
          description: >-
            The manifest that lists the blocks of a tenant is corrupt. Queries for older samples of that tenant fail,
            and its new blocks stay on the local disk. Restore the manifest from a backup, or run
            "duramenctl manifest rebuild". Report the corruption with the log from that time.

      - alert: DuramenBackupTooOld
        expr: >-
          count by (cluster, namespace, job) (
            duramen_health_check_status{check="backup"} > 0
            unless ignoring (check) duramen_health_check_status{check="bucket"} > 0
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbackuptooold
          summary: No backup of the Duramen bucket has succeeded within backup.max_age.
          description: >-
            A restore would lack the data since the last good backup. Check that the backup job runs, and read its log.

      - alert: DuramenLossyRepair
        expr: duramen_compactor_unreviewed_lossy_repairs > 0
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenlossyrepair
          summary: Duramen on {{ $labels.instance }} lost samples in the repair of {{ $value }} corrupt blocks.
          description: >-
            Queries over the lost samples return a warning. /healthz lists the tenants. Restore the blocks or accept
            the loss with "duramenctl quarantine".

      - alert: DuramenRepairWithheld
        expr: >-
          duramen_compactor_withheld_repairs > 0
          and ignoring (check) duramen_health_check_status{check="block repairs"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrepairwithheld
          summary: Duramen on {{ $labels.instance }} cannot read {{ $value }} blocks, and does not repair them.
          description: >-
            The reads may be faulty, or too many repairs have lost samples. The blocks are unchanged, but queries that
            read them can fail. Check /compactor for the reason.

      - alert: DuramenBlockMissing
        expr: duramen_reconcile_corrupt_blocks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenblockmissing
          summary: Duramen on {{ $labels.instance }} found {{ $value }} blocks with files missing from the bucket.
          description: >-
            A manifest lists these blocks, but some of their objects no longer exist. Queries that read the blocks fail.
            Search the log for "objects of a block are missing", and restore the objects from a backup.

      - alert: DuramenBlocksDeletedExternally
        expr: duramen_reconcile_foreign_deletions > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenblocksdeletedexternally
          summary: Another system is deleting {{ $value }} blocks that Duramen on {{ $labels.instance }} still needs.
          description: >-
            Another system has deleted these blocks or marked them for deletion. No other block contains their samples.
            Stop the Cortex, Mimir or Thanos compactor or retention job that uses the bucket. Then remove the deletion
            marks from the blocks that the log lists.

      - alert: DuramenBlocksNotInManifest
        expr: >-
          sum by (cluster, namespace, job, instance, reason)
          (duramen_reconcile_excluded_blocks{reason=~"uncovered_output|invalid_meta"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenblocksnotinmanifest
          summary: Duramen on {{ $labels.instance }} found {{ $value }} blocks in the bucket that queries do not read.
          description: >-
            The blocks were excluded from their tenant's manifest (block list) with reason {{ $labels.reason }}. They
            stay in the bucket. Search the log for "block in the bucket not added" to find each block and the cause.

      - alert: DuramenBucketScanFailing
        expr: >-
          duramen_reconcile_failing_tenants > 0
          or (time() - duramen_reconcile_last_scan_timestamp_seconds > 7200
          and duramen_reconcile_last_scan_timestamp_seconds > 0)
        for: 1h
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketscanfailing
          summary: Bucket scans on {{ $labels.instance }} are failing or stalled.
          description: >-
            The scan that reconciles manifests with the bucket fails for a tenant, or has not completed for more than 2
            hours. Blocks that are missing from a manifest stay invisible to queries, and obsolete objects are not
            deleted. Search the log for "reconciliation failed".

      - alert: DuramenSeriesCacheFull
        expr: >-
          rate(duramen_distributor_series_cache_misses_total[10m])
          / (rate(duramen_distributor_series_cache_misses_total[10m])
          + rate(duramen_distributor_series_cache_hits_total[10m])) > 0.1
          and max_over_time(duramen_distributor_series_cache_budget_used_bytes[10m])
          >= 0.95 * duramen_distributor_series_cache_budget_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenseriescachefull
          summary: The series cache of distributor {{ $labels.instance }} is full.
          description: >-
            The cache misses on {{ $value | humanizePercentage }} of lookups. No samples are lost, but uncached series
            need several times as much CPU. Raise distributor.series_cache_bytes, or configure the load balancer to send
            each remote-write client to one distributor.

      - alert: DuramenSeriesHaveSeveralWriters
        expr: max by (cluster, namespace, job, tenant) (duramen_ingester_series_with_several_writers) > 0
        for: 6m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenserieshaveseveralwriters
          summary: At least {{ $value }} series of tenant {{ $labels.tenant }} have several writers.
          description: >-
            Their samples interleave, so rate and increase are wrong. Search the ingesters' logs for
            "series have several writers", and give each writer its own instance label or service.instance.id.

      - alert: DuramenStreamsMerged
        expr: max by (cluster, namespace, job) (duramen_health_check_status{check="merged streams"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenstreamsmerged
          summary: Relabeling or the conversion of a write protocol merges different series.
          description: >-
            Their samples interleave. Search the distributors' logs for "merged_streams" to find the tenant, the series
            and the fix.

      - alert: DuramenHAPairLosesSeries
        expr: max by (cluster, namespace, job, tenant) (duramen_ha_standbys_losing_series) > 0
        for: 6m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhapairlosesseries
          summary: HA deduplication loses series of tenant {{ $labels.tenant }}.
          description: >-
            A standby sends series that are not stored from its leader. Usually, servers with different targets share
            a cluster label. Find them in /api/v1/ha_pairs, and give each set of targets its own value.

      - alert: DuramenHAPairFlapping
        expr: max by (cluster, namespace, job) (duramen_ha_flapping_pairs) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhapairflapping
          summary: The leader of {{ $value }} Prometheus HA pairs keeps changing.
          description: >-
            Each change can lose samples. Search the ingesters' logs for "HA pair has a new leader" to find the pairs.
            Check whether their replicas keep restarting. If they write less often than every 20 seconds, raise
            limits.ha_failover_timeout above their scrape interval.

      - alert: DuramenHAVotesFailing
        expr: >-
          sum by (cluster, namespace, job, instance) (rate(duramen_ha_claims_total{result="failed"}[5m]))
          / sum by (cluster, namespace, job, instance) (rate(duramen_ha_claims_total[5m])) > 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhavotesfailing
          summary: Distributor {{ $labels.instance }} gets no HA votes from at least one zone.
          description: >-
            If a majority of the voting ingesters fails, writes of Prometheus HA pairs fail with HTTP 503. In each zone,
            the ingester with the lowest ordinal votes. Check that it is running, and search its log for "saving HA
            leases failed".

      - alert: DuramenRetentionChanged
        expr: duramen_compactor_suddenly_expired_blocks > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenretentionchanged
          summary: A change of retention may delete samples from {{ $value }} old blocks.
          description: >-
            Search the compactor's log for "old samples expired suddenly" to find the tenant. If its retention is
            wrong, correct it before limits.retention_grace_period ends.

      - alert: DuramenRetentionRewritesBehind
        expr: duramen_compactor_retention_due_blocks > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenretentionrewritesbehind
          summary: Rewrites for retention by selector have been pending for a day.
          description: >-
            Expired series are hidden from queries, but are still in the bucket. Check /compactor for the
            affected tenants and the last error.

      - alert: DuramenCompactionDisabled
        expr: >-
          duramen_compactor_oldest_uncompacted_range_age_seconds > 0 and duramen_compactor_interval_seconds == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencompactiondisabled
          summary: Blocks are due for compaction, but the compactor on {{ $labels.instance }} is disabled.
          description: >-
            Queries become slower, and retention is not applied. Check whether a migration has ended.

      # After a bucket outage, a failed job waits up to 10 minutes for its retry.
      - alert: DuramenCompactionFailing
        expr: >-
          duramen_compactor_stuck_tenants > 0
          unless ignoring (check) max_over_time(duramen_health_check_status{check=~"bucket|bucket writes"}[12m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencompactionfailing
          summary: Compaction on {{ $labels.instance }} fails repeatedly.
          description: >-
            Query results stay correct. Check /compactor for the tenants and the last error.

      - alert: DuramenCompactionBehind
        expr: duramen_compactor_oldest_uncompacted_range_age_seconds > 12 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencompactionbehind
          summary: Compaction on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind.
          description: >-
            Blocks in the bucket are overdue for compaction. Query results stay correct, but queries become slower.
            Check /compactor for the affected tenants, the skipped blocks and the last error.

      - alert: DuramenLentJobsFailing
        # Jobs may be lent only every 2 hours, when the ingesters upload their blocks.
        expr: time() - duramen_compactor_last_lending_failure_timestamp_seconds < 3 * 3600
        for: 12h
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenlentjobsfailing
          summary: Jobs of compactor {{ $labels.instance }} keep failing on other compactors.
          description: >-
            The compactor repeats these jobs itself, so compaction is slower. Search its log for "lending a job to
            another compactor failed".

      - alert: DuramenRollupsFailing
        expr: duramen_compactor_failing_rollups > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          runbook_url: https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrollupsfailing
          summary: Compactor {{ $labels.instance }} cannot build the rollups of {{ $value }} weeks.
          description: >-
            Query results stay correct, but long queries over these weeks are slower. Search the log for "compaction
            job failed" with kind=rollup.

      - alert: DuramenRollupsUnreadable
        expr: increase(duramen_reader_unreadable_rollups_total[15m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrollupsunreadable
          summary: Queries on {{ $labels.instance }} keep finding missing or corrupt rollups.
          description: >-
            Query results stay correct, but long queries are slower. Check whether another program changes the objects
            under TENANT/duramen/rollups/ in the bucket.

      - alert: DuramenRuleEvaluationLagging
        expr: duramen_ruler_evaluation_lag_seconds > 120
        for: 3m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenruleevaluationlagging
          summary: Rule evaluation on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind.
          description: >-
            Alerts are delayed. Evaluations are skipped after 10 minutes or 10 intervals, whichever is longer, or
            after 2 intervals if the group cannot keep up. That leaves gaps in recorded series. Check the Alerts page
            and the log for the affected rule groups and the cause.

      - alert: DuramenRuleEvaluationPaused
        expr: duramen_ruler_waiting_groups > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenruleevaluationpaused
          summary: Evaluation of {{ $value }} rule groups on {{ $labels.instance }} is paused by a write outage.
          description: >-
            The ruler waits until writes succeed and clients have resent their samples. Alerts of these groups are
            delayed. Check that a distributor is ready and that writes succeed. /api/v1/rule_groups shows the reason for
            each group.

      - alert: DuramenRuleGroupSkipped
        expr: duramen_health_check_status{check="rule groups"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrulegroupskipped
          summary: The ruler on {{ $labels.instance }} skips rule groups after repeated crashes.
          description: >-
            These groups raise no alerts and record no series. Check the log for the tenant and the group. Change or
            delete the group.

      - alert: DuramenRuleFileNotLoaded
        expr: duramen_ruler_failed_rule_files > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrulefilenotloaded
          summary: The ruler on {{ $labels.instance }} failed to load {{ $value }} rule files.
          description: >-
            The files are missing, unreadable or invalid. Their previous rules are evaluated only until the next
            restart. Check the log for the file and the error. Correct the file, and verify it with -config.check.

      - alert: DuramenPushgatewayRepetitionFailing
        expr: increase(duramen_pushgateway_repetition_failures_total[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenpushgatewayrepetitionfailing
          summary: The ruler on {{ $labels.instance }} fails to repeat values of the Pushgateway API.
          description: >-
            Pushed values can disappear from queries, and alerts on them then resolve. They return if the cause is fixed
            within 7 days. Search the log for "pushed values" to find the tenant and the cause.

      - alert: DuramenNotificationsFailing
        expr: >-
          (
            increase(duramen_ruler_notification_failures_total[10m]) > 0
            or sum without (reason) (
              increase(duramen_ruler_notifications_dropped_total{reason!~"stopped|built_in"}[10m])
            ) > 0
          )
          unless increase(duramen_ruler_notifications_sent_total[10m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramennotificationsfailing
          summary: The ruler on {{ $labels.instance }} cannot deliver notifications to any Alertmanager.
          description: >-
            Notifications are failing or being dropped, and no Alertmanager has accepted any for 10 minutes. Operators
            are not notified of firing alerts. Check the log for the error from each Alertmanager. Meanwhile, watch the
            Alerts page.

      # This variant is a warning, because any tenant can cause it with a broken receiver. The alert of the same
      # name in usage-alerts.yml names the tenant, but it needs working writes and omits the operator's own alerts.
      - alert: DuramenNotificationsFailing
        expr: >-
          max by (cluster, namespace, job, reason) (
            duramen_alertmanager_failing_tenants{reason=~"delivery|routing|rejected"} > 0
            or increase(duramen_ruler_notifications_dropped_total{reason="built_in"}[10m]) > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: >-
            https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramennotificationsfailing
          summary: The built-in Alertmanager cannot deliver a tenant's notifications.
          description: >-
            The tenant is not notified of some firing alerts. Search the log for "tenant may miss notifications" to
            find the tenant and the cause.
