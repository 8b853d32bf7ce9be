# Unit tests for the alerting rules. Run them with: promtool test rules alerts_test.yml
#
# Each alert needs a case in which it fires, and a case in which it does not fire. A case without exp_alerts or
# exp_samples expects an empty result.
rule_files: [alerts.yml, usage-alerts.yml]
evaluation_interval: 1m

tests:
  - name: DuramenCertificateExpiring fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_health_check_status{check="certificates", instance="a"}
        values: 0x4 1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: DuramenCertificateExpiring}
      - eval_time: 18m
        alertname: DuramenCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, check: certificates}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencertificateexpiring
              summary: A TLS certificate on a expires soon.
              description: >-
                Connections fail after the expiry. Check /healthz for the setting and the time.

  - name: DuramenCertificateInvalid fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_health_check_status{check="certificates", instance="a"}
        values: 1x4 2x20
    alert_rule_test:
      - {eval_time: 6m, alertname: DuramenCertificateInvalid}
      - eval_time: 18m
        alertname: DuramenCertificateInvalid
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, check: certificates}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencertificateinvalid
              summary: A TLS certificate on a has expired or cannot be loaded.
              description: >-
                New connections can fail. Search the log for "check=certificates" to find the setting.

  - name: DuramenCrashingRepeatedly fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_recent_crashes{instance="a"}
        values: 2x4 3x20
    alert_rule_test:
      - {eval_time: 4m, alertname: DuramenCrashingRepeatedly}
      - eval_time: 18m
        alertname: DuramenCrashingRepeatedly
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencrashingrepeatedly
              summary: Duramen on a crashes repeatedly.
              description: >-
                The process has ended without a shutdown at least 3 times in an hour. Read its previous log.

  - name: DuramenHealthCheckFlapping fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_health_check_status{check="writes", instance="a"}
        values: 0 2 0 0 0 2 0 2 0 2 0 2 0 2 0 2 0 2 0
    alert_rule_test:
      - {eval_time: 4m, alertname: DuramenHealthCheckFlapping}
      - eval_time: 18m
        alertname: DuramenHealthCheckFlapping
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, check: writes}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhealthcheckflapping
              summary: The health check "writes" on a fails intermittently.
              description: >-
                Each failure is too short for the alert of the check. The log has the causes.

  - name: DuramenRoleMissing fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_ring_members{role="compactor", state="ACTIVE"}
        values: 1x4 0x20
    alert_rule_test:
      - {eval_time: 14m, alertname: DuramenRoleMissing}
      - eval_time: 18m
        alertname: DuramenRoleMissing
        exp_alerts:
          - exp_labels: {severity: warning, role: compactor}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrolemissing
              summary: The cluster has no running compactor.
              description: >-
                Start an instance with this role.

  - name: DuramenFilesDiffer fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_limits_overrides_hash{job="d", instance="a"}
        values: 1x25
      - series: duramen_limits_overrides_hash{job="d", instance="b"}
        values: 1x4 2x20
    alert_rule_test:
      - {eval_time: 14m, alertname: DuramenFilesDiffer}
      - eval_time: 18m
        alertname: DuramenFilesDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: d}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenfilesdiffer
              summary: Instances use different credentials files or overrides files.
              description: >-
                The result of a request depends on the instance that receives it.

  - name: DuramenBucketSlow fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_health_check_status{check="bucket latency", instance="a"}
        values: 0x4 1x20
    alert_rule_test:
      - {eval_time: 7m, alertname: DuramenBucketSlow}
      - eval_time: 18m
        alertname: DuramenBucketSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, check: bucket latency}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketslow
              summary: The bucket responds slowly to a.
              description: >-
                Small requests take more than 2 seconds. Queries of old samples are slow or time out.

  - name: DuramenBucketRequestsFailing fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_bucket_operation_failures_total{instance="a"}
        values: 0x4 5+5x20
      - series: duramen_bucket_operations_total{instance="a"}
        values: 0+10x25
    alert_rule_test:
      - {eval_time: 13m, alertname: DuramenBucketRequestsFailing}
      - eval_time: 18m
        alertname: DuramenBucketRequestsFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenbucketrequestsfailing
              summary: More than 10% of the bucket requests of a fail.
              description: >-
                The bucket fails intermittently, or denies access to some objects. The log has the errors.

  - name: DuramenDiskCacheFailing fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_cache_disk_failures_total{instance="a"}
        values: 0x4 5+5x20
    alert_rule_test:
      - {eval_time: 14m, alertname: DuramenDiskCacheFailing}
      - eval_time: 18m
        alertname: DuramenDiskCacheFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendiskcachefailing
              summary: The disk cache of a fails.
              description: >-
                Queries read from the bucket instead, which is slower and costs more. The log has the error.

  - name: DuramenDiskCacheFailing fires for a hanging disk, but not for a short stall
    interval: 1m
    input_series:
      - {series: 'duramen_cache_disk_disabled{instance="hanging"}', values: 0 1x15}
      - {series: 'duramen_cache_disk_disabled{instance="stalled"}', values: 0 1x2 0x12}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DuramenDiskCacheFailing", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{instance="hanging"}', value: 1}

  - name: DuramenCompactionDisabled fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_compactor_oldest_uncompacted_range_age_seconds{instance="a"}
        values: 0x4 5+60x20
      - series: duramen_compactor_interval_seconds{instance="a"}
        values: 0x25
    alert_rule_test:
      - {eval_time: 6m, alertname: DuramenCompactionDisabled}
      - eval_time: 18m
        alertname: DuramenCompactionDisabled
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencompactiondisabled
              summary: Blocks are due for compaction, but the compactor on a is disabled.
              description: >-
                Queries become slower, and retention is not applied. Check whether a migration has ended.

  - name: DuramenCompactionFailing fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_compactor_stuck_tenants{instance="a"}
        values: 0x4 1x20
    alert_rule_test:
      - {eval_time: 7m, alertname: DuramenCompactionFailing}
      - eval_time: 18m
        alertname: DuramenCompactionFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramencompactionfailing
              summary: Compaction on a fails repeatedly.
              description: >-
                Query results stay correct. Check /compactor for the tenants and the last error.

  - name: DuramenTracesNotExported fires only after its fault has lasted
    interval: 1m
    input_series:
      - series: duramen_tracing_dropped_spans_total{reason="export_failed", instance="a"}
        values: 0x4 5+5x20
    alert_rule_test:
      - {eval_time: 14m, alertname: DuramenTracesNotExported}
      - eval_time: 18m
        alertname: DuramenTracesNotExported
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: export_failed}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentracesnotexported
              summary: Duramen on a cannot export traces.
              description: >-
                The collector is unreachable or rejects spans. Samples and queries are not affected.

  - name: an instance that stays down fires an alert
    interval: 1m
    input_series:
      - series: up{job="duramen", instance="a:9009"}
        values: 1x2 0x10
    alert_rule_test:
      - {eval_time: 2m, alertname: DuramenDown}
      - eval_time: 9m
        alertname: DuramenDown
        exp_alerts:
          - exp_labels: {severity: critical, job: duramen, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendown
              summary: Duramen instance a:9009 is down.
              description: >-
                Prometheus cannot scrape the instance. If writes fail too, remote-write clients retry for about 2 hours
                and then drop samples. Check that the process is running, and read its log.

  - name: request, connection and tenant limits fire alerts, but slow uploads and a disabled limit do not
    interval: 1m
    input_series:
      - {series: 'duramen_http_rejected_requests_total{reason="memory", instance="a:9009"}', values: 0+5x10}
      - {series: 'duramen_http_rejected_requests_total{reason="body_timeout", instance="b:9009"}', values: 0+5x10}
      - {series: 'duramen_http_evicted_connections_total{instance="a:9009"}', values: 0+5x10}
      - {series: 'duramen_http_evicted_connections_total{instance="b:9009"}', values: 7x10}
      - {series: 'duramen_ingester_tenants{instance="a:9009"}', values: 95x10}
      - {series: 'duramen_ingester_max_tenants{instance="a:9009"}', values: 100x10}
      - {series: 'duramen_ingester_tenants{instance="b:9009"}', values: 95x10}
      - {series: 'duramen_ingester_max_tenants{instance="b:9009"}', values: 0x10}
    alert_rule_test:
      - eval_time: 9m
        alertname: DuramenRequestsRejected
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenrequestsrejected
              summary: Duramen on a:9009 rejects requests because too many are in flight.
              description: >-
                Requests exceed server.max_inflight_bytes or server.max_connections, and fail with HTTP 503. Search the
                log for "request rejected to protect other clients" to find the client.
      - eval_time: 9m
        alertname: DuramenConnectionsEvicted
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenconnectionsevicted
              summary: Duramen on a:9009 closes idle connections to make room for new ones.
              description: >-
                Clients must reconnect, and some requests may fail. Find the client that opens too many connections, or
                raise server.max_connections and the open file limit.
      - eval_time: 9m
        alertname: DuramenTenantLimitNear
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentenantlimitnear
              summary: Ingester a:9009 has 95% of its maximum number of tenants.
              description: >-
                At the limit, writes for new tenants fail with HTTP 503. Delete unwanted tenants, or raise
                ingester.max_tenants.

  - name: the disk alert follows the health check and reports the free fraction
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_volume_free_bytes{instance="a:9009"}', values: "500x5 80x20"}
      - {series: 'duramen_ingester_volume_size_bytes{instance="a:9009"}', values: 1000x25}
      - {series: 'duramen_health_check_status{check="disk space", instance="a:9009"}', values: "0x5 1x3 2x16"}
    alert_rule_test:
      - {eval_time: 10m, alertname: DuramenDiskNearlyFull}
      - eval_time: 11m
        alertname: DuramenDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramendisknearlyfull
              summary: The data volume of ingester a:9009 has only 8% free space.
              description: >-
                Free space is below ingester.min_free_bytes plus 5% of the volume size. Below ingester.min_free_bytes,
                writes fail with HTTP 503. Enlarge the volume, and check that blocks are being uploaded.

  - name: each cause fires one alert, and checks without a dedicated alert fire the catch-all alert
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="bucket", instance="a:9009"}', values: 2x10}
      - {series: 'duramen_health_check_status{check="bucket writes", instance="a:9009"}', values: 2x10}
      - {series: 'duramen_health_check_status{check="zones", instance="a:9009"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="peers", instance="a:9009"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="zones", instance="b:9009"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="clock", instance="b:9009"}', values: 2x10}
      - {series: 'duramen_health_check_status{check="writes", instance="b:9009"}', values: 0x6 2x1 0x2}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="DuramenBucketUnavailable"}', value: 1}
          - {labels: '{alertname="DuramenZoneDown"}', value: 1}
          - {labels: '{alertname="DuramenHealthCheckFailing"}', value: 1}

  - name: a block that is not uploaded for more than 2 hours fires an alert
    interval: 5m
    input_series:
      - {series: 'duramen_ingester_oldest_unshipped_block_age_seconds{instance="a:9009"}', values: 0+300x40}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenBlocksNotShipped", alertstate="firing"}
        eval_time: 120m
      - expr: count(ALERTS{alertname="DuramenBlocksNotShipped", alertstate="firing"})
        eval_time: 150m
        exp_samples: [{value: 1}]

  - name: a bucket identity mismatch fires an alert until it is corrected
    interval: 1m
    input_series:
      - {series: 'duramen_bucket_identity_mismatch{instance="a:9009"}', values: 0x10 1x10 0x10}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenBucketIdentityMismatch", alertstate="firing"}
        eval_time: 12m
      - expr: count(ALERTS{alertname="DuramenBucketIdentityMismatch", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{value: 1}]
      - expr: ALERTS{alertname="DuramenBucketIdentityMismatch", alertstate="firing"}
        eval_time: 25m

  - name: discarded samples fire an alert per tenant and reason
    interval: 1m
    input_series:
      - {series: 'duramen_distributor_discarded_samples_total{tenant="x", reason="too_old", instance="a:9009"}', values: 0+5x30}
      - {series: 'duramen_distributor_discarded_samples_total{tenant="y", reason="too_old", instance="a:9009"}', values: 7x30}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenSamplesDiscarded", alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: >-
              ALERTS{alertname="DuramenSamplesDiscarded", alertstate="firing",
              severity="warning", tenant="x", reason="too_old"}
            value: 1

  - name: server-side query errors fire an alert, but client errors do not
    interval: 1m
    input_series:
      - {series: 'duramen_querier_errors_total{kind="corrupt", instance="a:9009"}', values: 0+1x30}
      - {series: 'duramen_querier_errors_total{kind="invalid", instance="a:9009"}', values: 0+9x30}
    promql_expr_test:
      - expr: count by (kind) (ALERTS{alertname="DuramenQueriesFailing", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{kind="corrupt"}', value: 1}]

  - name: corrupt tenant data and WAL sync failures fire alerts, but a head of less than 6 hours does not
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_corrupt_tenants{instance="a:9009"}', values: 0x3 2x10}
      - {series: 'duramen_ingester_wal_sync_failures_total{instance="a:9009"}', values: 0x3 1x10}
      - {series: 'duramen_ingester_max_head_range_seconds{instance="a:9009"}', values: 20000x60}
    promql_expr_test:
      - expr: >-
          count by (alertname) (
            ALERTS{alertname=~"DuramenTenantDataCorrupt|DuramenWALSyncFailing", alertstate="firing"}
          )
        eval_time: 2m
      - expr: >-
          count by (alertname) (
            ALERTS{alertname=~"DuramenTenantDataCorrupt|DuramenWALSyncFailing", alertstate="firing"}
          )
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DuramenTenantDataCorrupt"}', value: 1}
          - {labels: '{alertname="DuramenWALSyncFailing"}', value: 1}
      - expr: ALERTS{alertname="DuramenHeadCompactionStalled", alertstate="firing"}
        eval_time: 40m

  - name: a handler panic fires one alert for 15 minutes
    interval: 1m
    input_series:
      - {series: 'duramen_http_panics_total{instance="a:9009"}', values: 0x3 1x30}
      - {series: 'duramen_http_panics_total{instance="b:9009"}', values: 1x34}
    alert_rule_test:
      - {eval_time: 3m, alertname: DuramenHTTPHandlerPanicked}
      - eval_time: 4m
        alertname: DuramenHTTPHandlerPanicked
        exp_alerts:
          - exp_labels: {severity: critical, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenhttphandlerpanicked
              summary: An HTTP handler panicked on a:9009.
              description: >-
                A handler panicked in the last 15 minutes. The request failed, but the process is still running. This is
                a bug. Search the log for "handler panicked", and report the bug with the stack trace.
      - {eval_time: 19m, alertname: DuramenHTTPHandlerPanicked}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="DuramenHTTPHandlerPanicked"}', value: 1}

  - name: a sample that the TSDB drops fires one alert for 15 minutes
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_silent_drops_total{instance="a:9009"}', values: 0x3 1x30}
      - {series: 'duramen_ingester_silent_drops_total{instance="b:9009"}', values: 1x34}
    alert_rule_test:
      - {eval_time: 3m, alertname: DuramenTSDBDroppedSamples}
      - eval_time: 4m
        alertname: DuramenTSDBDroppedSamples
        exp_alerts:
          - exp_labels: {severity: critical, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramentsdbdroppedsamples
              summary: The TSDB of ingester a:9009 silently dropped samples.
              description: >-
                The TSDB accepted samples and then dropped them in the last 15 minutes. The ingester detected this, and
                either stored the samples again or rejected them with an error. This is a bug. Report it with the log
                from that time.
      - {eval_time: 19m, alertname: DuramenTSDBDroppedSamples}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="DuramenTSDBDroppedSamples"}', value: 1}

  - name: a corrupt manifest read fires one alert for 15 minutes
    interval: 1m
    input_series:
      - {series: 'duramen_manifest_corrupt_total{instance="a:9009"}', values: 0x3 1x30}
      - {series: 'duramen_manifest_corrupt_total{instance="b:9009"}', values: 1x34}
    alert_rule_test:
      - {eval_time: 3m, alertname: DuramenManifestCorrupt}
      - eval_time: 4m
        alertname: DuramenManifestCorrupt
        exp_alerts:
          - exp_labels: {severity: critical, instance: "a:9009"}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmanifestcorrupt
              summary: Duramen on a:9009 found a corrupt manifest (a tenant's block list) in the bucket.
              description: >-
                The manifest that lists the blocks of a tenant is corrupt. Queries for older samples of that tenant
                fail, and its new blocks stay on the local disk. Restore the manifest from a backup, or run
                "duramenctl manifest rebuild". Report the corruption with the log from that time.
      - {eval_time: 19m, alertname: DuramenManifestCorrupt}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="DuramenManifestCorrupt"}', value: 1}

  - name: differences between the bucket and its manifests fire alerts, as do failed or stalled scans
    interval: 1m
    input_series:
      - {series: 'duramen_reconcile_corrupt_blocks{instance="a:9009"}', values: 0x3 2x100}
      - {series: 'duramen_reconcile_foreign_deletions{instance="a:9009"}', values: 0x3 2x100}
      - {series: 'duramen_reconcile_excluded_blocks{reason="uncovered_output", instance="a:9009"}', values: 1x100}
      - {series: 'duramen_reconcile_excluded_blocks{reason="covered", instance="a:9009"}', values: 9x100}
      - {series: 'duramen_reconcile_failing_tenants{instance="a:9009"}', values: 1x100}
      - {series: 'duramen_reconcile_last_scan_timestamp_seconds{instance="b:9009"}', values: 0x300}
      - {series: 'duramen_reconcile_last_scan_timestamp_seconds{instance="c:9009"}', values: 60x300}
      - {series: 'duramen_reconcile_last_scan_timestamp_seconds{instance="d:9009"}', values: 60+60x300}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"DuramenBlock.+|DuramenBucketScanFailing", alertstate="firing"})
        eval_time: 10m
      - expr: >-
          count by (alertname, reason) (
            ALERTS{alertname=~"DuramenBlock.+|DuramenBucketScanFailing", alertstate="firing"}
          )
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="DuramenBlocksDeletedExternally"}', value: 1}
          - {labels: '{alertname="DuramenBlockMissing"}', value: 1}
          - {labels: '{alertname="DuramenBlocksNotInManifest", reason="uncovered_output"}', value: 1}
          - {labels: '{alertname="DuramenBucketScanFailing"}', value: 1}
      - expr: >-
          count by (instance) (
            ALERTS{alertname="DuramenBucketScanFailing", alertstate="firing", instance!="a:9009"}
          )
        eval_time: 200m
        exp_samples: [{labels: '{instance="c:9009"}', value: 1}]

  - name: an old backup fires an alert until a backup succeeds
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{instance="a:9009", check="backup"}', values: 1x15 0x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"Duramen(BackupTooOld|HealthCheckFailing)", alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{alertname="DuramenBackupTooOld"}', value: 1}]
      - expr: ALERTS{alertname="DuramenBackupTooOld", alertstate="firing"}
        eval_time: 20m

  - name: lossy and withheld repairs fire alerts until they are resolved
    interval: 1m
    input_series:
      - {series: 'duramen_compactor_unreviewed_lossy_repairs{instance="a:9009"}', values: 1x10 0x10}
      - {series: 'duramen_compactor_withheld_repairs{instance="a:9009"}', values: 9x10 0x10}
      - {series: 'duramen_health_check_status{instance="a:9009", check="block repairs"}', values: 1x10 0x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~".+Repair.*|DuramenHealthCheckFailing", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DuramenLossyRepair"}', value: 1}
          - {labels: '{alertname="DuramenRepairWithheld"}', value: 1}
      - expr: ALERTS{alertname=~".+Repair.*", alertstate="firing"}
        eval_time: 15m

  - name: a lasting compaction backlog fires an alert, but a temporary backlog does not
    interval: 5m
    input_series:
      - {series: 'duramen_compactor_oldest_uncompacted_range_age_seconds{instance="a:9009"}', values: 0+300x180}
      - {series: 'duramen_compactor_oldest_uncompacted_range_age_seconds{instance="b:9009"}', values: 0+300x60 0x120}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenCompactionBehind", alertstate="firing"}
        eval_time: 12h
      - expr: ALERTS{alertname="DuramenCompactionBehind", alertstate="firing"}
        eval_time: 14h
        exp_samples:
          - labels: >-
              ALERTS{alertname="DuramenCompactionBehind", alertstate="firing", instance="a:9009", severity="warning"}
            value: 1

  - name: lent jobs that keep failing fire an alert, but a rollout does not
    interval: 4m
    input_series:
      - {series: 'duramen_compactor_last_lending_failure_timestamp_seconds{instance="a:9009"}', values: 0+200x210}
      - {series: 'duramen_compactor_last_lending_failure_timestamp_seconds{instance="b:9009"}', values: 0x180 43200x30}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenLentJobsFailing", alertstate="firing"}
        eval_time: 11h
      - expr: count by (instance) (ALERTS{alertname="DuramenLentJobsFailing", alertstate="firing"})
        eval_time: 14h
        exp_samples: [{labels: '{instance="a:9009"}', value: 1}]

  - name: incomplete reads fire an alert, unless the client was warned or the tenant allows them
    interval: 1m
    input_series:
      - {series: 'duramen_querier_incomplete_reads_total{outcome="warned"}', values: 0x5 1x30}
      - {series: 'duramen_querier_incomplete_reads_total{outcome="allowed"}', values: 0x5 1x30}
      - {series: 'duramen_querier_incomplete_reads_total{outcome="continued"}', values: 0x5 1x30}
      - {series: 'duramen_querier_incomplete_reads_total{outcome="rejected"}', values: 0x5 1x30}
    promql_expr_test:
      - expr: count by (outcome) (ALERTS{alertname="DuramenReadsIncomplete", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{outcome="continued"}', value: 1}, {labels: '{outcome="rejected"}', value: 1}]
      - expr: ALERTS{alertname="DuramenReadsIncomplete", alertstate="firing"}
        eval_time: 30m

  - name: a rollup that keeps failing fires an alert, but a successful retry does not
    interval: 5m
    input_series:
      - {series: 'duramen_compactor_failing_rollups{instance="a:9009"}', values: 1x90}
      - {series: 'duramen_compactor_failing_rollups{instance="b:9009"}', values: 1x30 0x30 1x30}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenRollupsFailing", alertstate="firing"}
        eval_time: 5h
      - expr: count by (instance) (ALERTS{alertname="DuramenRollupsFailing", alertstate="firing"})
        eval_time: 7h
        exp_samples: [{labels: '{instance="a:9009"}', value: 1}]

  - name: rollups that are repeatedly unreadable fire an alert, but a single incident does not
    interval: 5m
    input_series:
      - {series: 'duramen_reader_unreadable_rollups_total{instance="a:9009"}', values: 0+1x50}
      - {series: 'duramen_reader_unreadable_rollups_total{instance="b:9009"}', values: 0 52x49}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenRollupsUnreadable", alertstate="firing"}
        eval_time: 15m
      - expr: count by (instance) (ALERTS{alertname="DuramenRollupsUnreadable", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="a:9009"}', value: 1}]

  - name: pieces that keep failing fire an alert, but the crash of one querier does not
    interval: 1m
    input_series:
      - {series: 'duramen_querier_pieces_total{instance="a:9009", outcome="failed"}', values: 0+1x50}
      - {series: 'duramen_querier_pieces_total{instance="b:9009", outcome="failed"}', values: 0 16x49}
      - {series: 'duramen_querier_pieces_total{instance="b:9009", outcome="remote"}', values: 0+9x50}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenQueryPiecesFailing", alertstate="firing"}
        eval_time: 15m
      - expr: count by (instance) (ALERTS{alertname="DuramenQueryPiecesFailing", alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{instance="a:9009"}', value: 1}]

  - name: the series cache alert requires both a full cache and a high miss ratio
    interval: 1m
    input_series:
      - {series: 'duramen_distributor_series_cache_hits_total{instance="full:9009"}', values: 0+700x50}
      - {series: 'duramen_distributor_series_cache_misses_total{instance="full:9009"}', values: 0+300x50}
      - {series: 'duramen_distributor_series_cache_budget_used_bytes{instance="full:9009"}', values: 100x50}
      - {series: 'duramen_distributor_series_cache_budget_bytes{instance="full:9009"}', values: 100x50}
      - {series: 'duramen_distributor_series_cache_hits_total{instance="fits:9009"}', values: 0+990x50}
      - {series: 'duramen_distributor_series_cache_misses_total{instance="fits:9009"}', values: 0+10x50}
      - {series: 'duramen_distributor_series_cache_budget_used_bytes{instance="fits:9009"}', values: 100x50}
      - {series: 'duramen_distributor_series_cache_budget_bytes{instance="fits:9009"}', values: 100x50}
      - {series: 'duramen_distributor_series_cache_hits_total{instance="churn:9009"}', values: 0+700x50}
      - {series: 'duramen_distributor_series_cache_misses_total{instance="churn:9009"}', values: 0+300x50}
      - {series: 'duramen_distributor_series_cache_budget_used_bytes{instance="churn:9009"}', values: 50x50}
      - {series: 'duramen_distributor_series_cache_budget_bytes{instance="churn:9009"}', values: 100x50}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenSeriesCacheFull", alertstate="firing"}
        eval_time: 20m
      - expr: count by (instance) (ALERTS{alertname="DuramenSeriesCacheFull", alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="full:9009"}', value: 1}

  - name: flapping HA pairs and a failing voter fire alerts, but occasional failed claims do not
    interval: 1m
    input_series:
      - {series: 'duramen_ha_flapping_pairs{job="duramen", instance="a:9009"}', values: 0x10 2x20}
      - {series: 'duramen_ha_flapping_pairs{job="duramen", instance="b:9009"}', values: 0x10 2x20}
      - {series: 'duramen_ha_claims_total{instance="a:9009", result="ok"}', values: 0+200x30}
      - {series: 'duramen_ha_claims_total{instance="a:9009", result="failed"}', values: 0+100x30}
      - {series: 'duramen_ha_claims_total{instance="b:9009", result="ok"}', values: 0+290x30}
      - {series: 'duramen_ha_claims_total{instance="b:9009", result="failed"}', values: 0+10x30}
    promql_expr_test:
      - expr: ALERTS{alertname=~"DuramenHA.+", alertstate="firing"}
        eval_time: 12m
      - expr: count by (alertname, instance) (ALERTS{alertname=~"DuramenHA.+", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="DuramenHAPairFlapping"}', value: 1}
          - {labels: '{alertname="DuramenHAVotesFailing", instance="a:9009"}', value: 1}

  - name: DuramenRetentionChanged fires for blocks that expire suddenly
    interval: 1m
    input_series:
      - {series: 'duramen_compactor_suddenly_expired_blocks', values: 0x5 300x5}
    alert_rule_test:
      - {eval_time: 5m, alertname: DuramenRetentionChanged}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="DuramenRetentionChanged", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="DuramenRetentionChanged"}', value: 1}

  - name: merged streams fire only their own alert
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="merged streams"}', values: 0x5 1x10}
    alert_rule_test:
      - {eval_time: 5m, alertname: DuramenStreamsMerged}
      - {eval_time: 15m, alertname: DuramenHealthCheckFailing}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="DuramenStreamsMerged", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DuramenStreamsMerged"}', value: 1}

  - name: DuramenSeriesHaveSeveralWriters fires once per tenant, but not for a brief finding
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_series_with_several_writers{instance="a", tenant="lasting"}', values: 2x20}
      - {series: 'duramen_ingester_series_with_several_writers{instance="b", tenant="lasting"}', values: 1x20}
      - {series: 'duramen_ingester_series_with_several_writers{instance="a", tenant="brief"}', values: 1x5 stale}
      - {series: 'duramen_health_check_status{instance="a", check="series writers"}', values: 1x20}
    promql_expr_test:
      - expr: ALERTS{alertname=~"DuramenSeriesHaveSeveralWriters|DuramenHealthCheckFailing", alertstate="firing"}
        eval_time: 5m
      - expr: count by (alertname, tenant) (ALERTS{alertname="DuramenSeriesHaveSeveralWriters", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DuramenSeriesHaveSeveralWriters", tenant="lasting"}', value: 1}

  - name: DuramenHAPairLosesSeries fires once per tenant, but not for a brief finding
    interval: 1m
    input_series:
      - {series: 'duramen_ha_standbys_losing_series{instance="a", tenant="lasting"}', values: 2x20}
      - {series: 'duramen_ha_standbys_losing_series{instance="b", tenant="lasting"}', values: 1x20}
      - {series: 'duramen_ha_standbys_losing_series{instance="a", tenant="brief"}', values: 1x5 stale}
      - {series: 'duramen_health_check_status{instance="a", check="ha pairs"}', values: 1x20}
    promql_expr_test:
      - expr: ALERTS{alertname=~"DuramenHAPairLosesSeries|DuramenHealthCheckFailing", alertstate="firing"}
        eval_time: 5m
      - expr: count by (alertname, tenant) (ALERTS{alertname="DuramenHAPairLosesSeries", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DuramenHAPairLosesSeries", tenant="lasting"}', value: 1}

  - name: growing evaluation lag fires an alert, but brief lag after a takeover does not
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_evaluation_lag_seconds{instance="a:9009"}', values: 0x3 60+60x20}
      - {series: 'duramen_ruler_evaluation_lag_seconds{instance="b:9009"}', values: 0x3 300 200 0x20}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenRuleEvaluationLagging", alertstate="firing"}
        eval_time: 7m
      - expr: ALERTS{alertname="DuramenRuleEvaluationLagging", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="DuramenRuleEvaluationLagging", alertstate="firing",
              instance="a:9009", severity="critical"}
            value: 1

  - name: a long pause of rule evaluation fires an alert, but a short pause does not
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_waiting_groups{instance="a:9009"}', values: 3x20}
      - {series: 'duramen_ruler_waiting_groups{instance="b:9009"}', values: 0x12 3x5 0x5}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DuramenRuleEvaluationPaused", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{instance="a:9009"}', value: 1}

  - name: lasting deferrals fire an alert, but a short burst does not
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_deferred_samples_total{instance="a"}', values: 0+10x15}
      - {series: 'duramen_ingester_deferred_samples_total{instance="b"}', values: 0 100x14}
    alert_rule_test:
      - {eval_time: 9m, alertname: DuramenSamplesDeferred}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="DuramenSamplesDeferred", instance="a"}', value: 1}

  - name: a skipped rule group fires only its own alert
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="rule groups", instance="a:9009"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="rule groups", instance="b:9009"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="DuramenRuleGroupSkipped", instance="a:9009"}', value: 1}

  - name: a rule file that stays invalid fires an alert, but a quickly corrected file does not
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_failed_rule_files{instance="a:9009"}', values: 0x3 1x10}
      - {series: 'duramen_ruler_failed_rule_files{instance="b:9009"}', values: 0x3 1 0x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DuramenRuleFileNotLoaded", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{instance="a:9009"}', value: 1}

  - name: a repetition of pushed values that keeps failing fires an alert, but a single failure does not
    interval: 1m
    input_series:
      - {series: 'duramen_pushgateway_repetition_failures_total{instance="a:9009"}', values: 0x3 1+1x10}
      - {series: 'duramen_pushgateway_repetition_failures_total{instance="b:9009"}', values: 0x6 1x7}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DuramenPushgatewayRepetitionFailing", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{instance="a:9009"}', value: 1}

  - name: failed notifications fire an alert, unless an Alertmanager accepts some or the process is stopping
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_notification_failures_total{instance="down:9009"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notifications_dropped_total{instance="rejected:9009", reason="rejected"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notification_failures_total{instance="partial:9009"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notifications_sent_total{instance="partial:9009"}', values: 0+1x50}
      - {series: 'duramen_ruler_notifications_dropped_total{instance="stopped:9009", reason="stopped"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notifications_sent_total{instance="down:9009"}', values: 0+1x5 5x40}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenNotificationsFailing", alertstate="firing"}
        eval_time: 8m
      - expr: count by (instance) (ALERTS{alertname="DuramenNotificationsFailing", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="down:9009"}', value: 1}
          - {labels: '{instance="rejected:9009"}', value: 1}

  - name: a lasting fault of the built-in Alertmanager fires an alert, but a short one does not
    interval: 1m
    input_series:
      - {series: 'duramen_alertmanager_failing_tenants{instance="a:9009", reason="delivery"}', values: 1x10}
      - {series: 'duramen_alertmanager_failing_tenants{instance="b:9009", reason="delivery"}', values: 1x10}
      - {series: 'duramen_alertmanager_failing_tenants{instance="b:9009", reason="routing"}', values: 0x4 1x5}
    promql_expr_test:
      - expr: count by (reason) (ALERTS{alertname="DuramenNotificationsFailing", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{reason="delivery"}', value: 1}

  - name: a health check with a dedicated alert fires only that alert, and only after it stops passing
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="writes", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="file descriptors", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="memory pressure", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="tenant memory", instance="a"}', values: 0x5 1x15}
      - {series: 'duramen_health_check_status{check="bucket writes", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="peers", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="limits", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="credentials", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="issuer keys", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="alertmanager", instance="a"}', values: 0x10 1x10}
      - {series: 'duramen_health_check_status{check="ingester writes", instance="b"}', values: 0x10 2x10}
    alert_rule_test:
      - {eval_time: 10m, alertname: DuramenWritesFailing}
      - {eval_time: 10m, alertname: DuramenFileDescriptorsLow}
      - {eval_time: 10m, alertname: DuramenMemoryNearLimit}
      - {eval_time: 10m, alertname: DuramenTenantMemoryExhausted}
      - {eval_time: 10m, alertname: DuramenBucketNotWritable}
      - {eval_time: 10m, alertname: DuramenMembersUnreachable}
      - {eval_time: 10m, alertname: DuramenOverridesNotLoaded}
      - {eval_time: 10m, alertname: DuramenCredentialsNotLoaded}
      - {eval_time: 12m, alertname: DuramenIssuerKeysUnavailable}
      - {eval_time: 10m, alertname: DuramenAlertmanagerUnreachable}
      - {eval_time: 20m, alertname: DuramenHealthCheckFailing}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuramenWritesFailing", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenFileDescriptorsLow", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenMemoryNearLimit", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenTenantMemoryExhausted", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenBucketNotWritable", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenMembersUnreachable"}', value: 1}
          - {labels: '{alertname="DuramenOverridesNotLoaded", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenCredentialsNotLoaded", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenIssuerKeysUnavailable", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenAlertmanagerUnreachable", instance="a"}', value: 1}
          - {labels: '{alertname="DuramenWritesFailing", instance="b"}', value: 1}

  - name: a bucket identity mismatch replaces the alert on an unavailable bucket
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="bucket", instance="a"}', values: 2x10}
      - {series: 'duramen_bucket_identity_mismatch{instance="a"}', values: 1x10}
    alert_rule_test:
      - {eval_time: 10m, alertname: DuramenBucketUnavailable}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DuramenBucketIdentityMismatch", instance="a"}', value: 1}

  - name: unsaved metadata fires the catch-all alert, unless a bucket check of the same instance fails
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="metric metadata", instance="a"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="metric metadata", instance="b"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="metric metadata", instance="c"}', values: 1x10}
      - {series: 'duramen_health_check_status{check="bucket", instance="a"}', values: 0x10}
      - {series: 'duramen_health_check_status{check="bucket writes", instance="a"}', values: 0x10}
      - {series: 'duramen_health_check_status{check="bucket", instance="b"}', values: 2x10}
      - {series: 'duramen_health_check_status{check="bucket writes", instance="c"}', values: 2x10}
      - {series: 'duramen_health_check_status{check="clock", instance="c"}', values: 2x10}
    promql_expr_test:
      - expr: count by (alertname, instance, check) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DuramenHealthCheckFailing", instance="a", check="metric metadata"}', value: 1}
          - {labels: '{alertname="DuramenBucketUnavailable", instance="b", check="bucket"}', value: 1}
          - {labels: '{alertname="DuramenBucketNotWritable", instance="c", check="bucket writes"}', value: 1}
          - {labels: '{alertname="DuramenHealthCheckFailing", instance="c", check="clock"}', value: 1}

  - name: an expired token that stays in use fires an alert, but a single request and unknown tokens do not
    interval: 1m
    input_series:
      - {series: 'duramen_auth_rejected_requests_total{reason="expired_token", instance="a"}', values: 0x10 1+4x10}
      - {series: 'duramen_auth_rejected_requests_total{reason="expired_token", instance="b"}', values: 0x3 1x20}
      - {series: 'duramen_auth_rejected_requests_total{reason="unknown_token", instance="c"}', values: 0+4x20}
    alert_rule_test:
      - {eval_time: 10m, alertname: DuramenExpiredTokenInUse}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuramenExpiredTokenInUse", instance="a"}', value: 1}

  - name: usage recording that keeps failing fires an alert, but a failure of 10 minutes does not
    interval: 1m
    input_series:
      - {series: 'duramen_usage_recording_failures_total{instance="a"}', values: 0x40 1+1x40}
      - {series: 'duramen_usage_recording_failures_total{instance="b"}', values: 0+1x10 10x70}
    alert_rule_test:
      - {eval_time: 35m, alertname: DuramenUsageNotRecorded}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="DuramenUsageNotRecorded", instance="a"}', value: 1}

  - name: the rate limit and the series limit fire their own alerts, but not the alert on other discarded samples
    interval: 1m
    input_series:
      - {series: 'duramen_distributor_received_samples_total{tenant="x"}', values: 0+100x40}
      - {series: 'duramen_distributor_rate_limited_samples_total{tenant="x"}', values: 0x10 10+10x30}
      - series: duramen_distributor_discarded_samples_total{tenant="x", reason="series_limit"}
        values: 0x10 10+10x30
    alert_rule_test:
      - {eval_time: 10m, alertname: DuramenTenantRateLimited}
      - {eval_time: 10m, alertname: DuramenTenantSeriesLimit}
      - {eval_time: 40m, alertname: DuramenSamplesDiscarded}
    promql_expr_test:
      - expr: count by (alertname, tenant) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="DuramenTenantRateLimited", tenant="x"}', value: 1}
          - {labels: '{alertname="DuramenTenantSeriesLimit", tenant="x"}', value: 1}

  - name: usage above 80% of a limit fires an alert, but usage without a limit does not
    interval: 1m
    input_series:
      - {series: 'duramen_usage_active_series{tenant="x"}', values: 80x10 81x10}
      - {series: 'duramen_usage_in_memory_series{tenant="x"}', values: 300x20}
      - {series: 'duramen_usage_active_series_limit{tenant="x"}', values: 100x20}
      - {series: 'duramen_usage_ingested_samples_per_second{tenant="x"}', values: 80x10 81x10}
      - {series: 'duramen_usage_ingestion_rate_limit{tenant="x"}', values: 100x20}
      - {series: 'duramen_usage_active_series{tenant="y"}', values: 1000x20}
      - {series: 'duramen_usage_ingested_samples_per_second{tenant="y"}', values: 1000x20}
    alert_rule_test:
      - {eval_time: 10m, alertname: DuramenTenantNearSeriesLimit}
      - {eval_time: 10m, alertname: DuramenTenantNearRateLimit}
    promql_expr_test:
      - expr: count by (alertname, tenant) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuramenTenantNearSeriesLimit", tenant="x"}', value: 1}
          - {labels: '{alertname="DuramenTenantNearRateLimit", tenant="x"}', value: 1}

  - name: incomplete recordings and repeated outages fire alerts
    interval: 1m
    input_series:
      - {series: 'duramen_usage_health_recording_failures_total{instance="a"}', values: 0+1x20}
      - {series: 'duramen_usage_health_recording_failures_total{instance="b"}', values: 0+1x3 3x17}
      - {series: 'duramen_usage_active_series{tenant="x"}', values: 81x20}
      - {series: 'duramen_usage_active_series_limit{tenant="x"}', values: 100x20}
      - {series: 'duramen_usage_partial_samples_per_second{tenant="x"}', values: 81x20}
      - {series: 'duramen_usage_ingestion_rate_limit{tenant="x"}', values: 100x20}
      - {series: 'duramen_usage_write_outage_seconds{tenant="x"}', values: 30 90 130 stale _ _ 30 90 130 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="DuramenDataHealthNotRecorded"}', value: 1}
          - {labels: '{alertname="DuramenTenantNearSeriesLimit"}', value: 1}
          - {labels: '{alertname="DuramenTenantNearRateLimit"}', value: 1}
          - {labels: '{alertname="DuramenTenantWritesFailing"}', value: 1}

  - name: lasting problems of a tenant fire alerts
    interval: 1m
    input_series:
      - {series: 'duramen_usage_client_overdue_seconds{tenant="x"}', values: 300+60x20}
      - {series: 'duramen_usage_client_lag_seconds{tenant="x"}', values: 1200x20}
      - {series: 'duramen_usage_client_lag_seconds{tenant="y"}', values: -200x20}
      - {series: 'duramen_usage_rejected_requests_per_minute{tenant="x"}', values: 4x3 _ 4x15}
      - {series: 'duramen_usage_rejected_requests_per_minute{tenant="duramen"}', values: 4x20}
      - {series: 'duramen_usage_write_outage_seconds{tenant="x"}', values: 0+60x20}
      - {series: 'duramen_usage_series_conflicts{tenant="x"}', values: 1x20}
      - {series: 'duramen_usage_write_warnings{tenant="x"}', values: 1x20}
      - {series: 'duramen_usage_token_expiry_seconds{tenant="x"}', values: 9000-60x20}
      - {series: 'duramen_usage_failing_rules{tenant="x"}', values: 1x20}
      - {series: 'duramen_usage_rule_lag_seconds{tenant="x"}', values: 130x20}
      - {series: 'duramen_usage_failed_notifications_per_minute{tenant="x"}', values: 0x20}
      - {series: 'duramen_usage_alerts_without_receiver{tenant="x"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="DuramenClientSilent"}', value: 1}
          - {labels: '{alertname="DuramenClientLagging"}', value: 1}
          - {labels: '{alertname="DuramenClientClockAhead"}', value: 1}
          - {labels: '{alertname="DuramenTenantWritesRejected"}', value: 1}
          - {labels: '{alertname="DuramenUnattributedWritesRejected"}', value: 1}
          - {labels: '{alertname="DuramenTenantWritesFailing"}', value: 1}
          - {labels: '{alertname="DuramenTenantSeriesConflict"}', value: 1}
          - {labels: '{alertname="DuramenTenantWriteWarnings"}', value: 1}
          - {labels: '{alertname="DuramenTokenExpiring"}', value: 1}
          - {labels: '{alertname="DuramenTenantRulesFailing"}', value: 1}
          - {labels: '{alertname="DuramenTenantRulesLate"}', value: 1}
          - {labels: '{alertname="DuramenNotificationsFailing"}', value: 1}
          - {labels: '{alertname="DuramenAlertsWithoutReceiver"}', value: 1}

  - name: short problems and a shrinking lag fire no alert
    interval: 1m
    input_series:
      - {series: 'duramen_usage_client_overdue_seconds{tenant="x"}', values: 300+60x4 stale}
      - {series: 'duramen_usage_client_lag_seconds{tenant="x"}', values: 1800-60x20}
      - {series: 'duramen_usage_client_lag_seconds{tenant="y"}', values: -200x3 stale}
      - {series: 'duramen_usage_rejected_requests_per_minute{tenant="x"}', values: 4x4}
      - {series: 'duramen_usage_rejected_requests_per_minute{tenant="duramen"}', values: 4x6}
      - {series: 'duramen_usage_write_outage_seconds{tenant="x"}', values: 0+60x8}
      - {series: 'duramen_usage_series_conflicts{tenant="x"}', values: 1x8}
      - {series: 'duramen_usage_write_warnings{tenant="x"}', values: 1x8}
      - {series: 'duramen_usage_token_expiry_seconds{tenant="x"}', values: 9000-60x3}
      - {series: 'duramen_usage_failing_rules{tenant="x"}', values: 1x7}
      - {series: 'duramen_usage_rule_lag_seconds{tenant="x"}', values: 130x7}
      - {series: 'duramen_usage_failed_notifications_per_minute{tenant="x"}', values: 1x3}
      - {series: 'duramen_usage_alerts_without_receiver{tenant="x"}', values: 1x7}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m

  - name: the silence of most tenants fires one alert
    interval: 1m
    input_series:
      - {series: 'duramen_usage_client_overdue_seconds{tenant="x", credential="c"}', values: 300+60x20}
      - {series: 'duramen_usage_common_silence_seconds{tenant="duramen", slice="1"}', values: 300+60x20}
      - {series: 'duramen_usage_silent_tenants{tenant="duramen", slice="1"}', values: 11x20}
      - {series: 'duramen_usage_continuous_tenants{tenant="duramen", slice="1"}', values: 20x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="DuramenManyClientsSilent"}', value: 1}

  - name: a head that spans more than 6 hours fires an alert
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_max_head_range_seconds{instance="a"}', values: 21660+60x40}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="DuramenHeadCompactionStalled", instance="a"}', value: 1}

  - name: a healthy instance with past errors fires no alert
    interval: 1m
    input_series:
      - {series: 'duramen_health_check_status{check="zones", instance="a"}', values: 0x30}
      - {series: 'duramen_http_rejected_requests_total{instance="a", reason="memory"}', values: 7x30}
      - {series: 'duramen_http_evicted_connections_total{instance="a"}', values: 7x30}
      - {series: 'duramen_ingester_tenants{instance="a"}', values: 89x30}
      - {series: 'duramen_ingester_max_tenants{instance="a"}', values: 100x30}
      - {series: 'duramen_querier_errors_total{instance="a", kind="unavailable"}', values: 7x30}
      - {series: 'duramen_ruler_waiting_groups{instance="a"}', values: 0x30}
      - {series: 'duramen_ruler_failed_rule_files{instance="a"}', values: 0x30}
      - {series: 'duramen_pushgateway_repetition_failures_total{instance="a"}', values: 7x30}
    alert_rule_test:
      - {eval_time: 30m, alertname: DuramenZoneDown}
      - {eval_time: 30m, alertname: DuramenRequestsRejected}
      - {eval_time: 30m, alertname: DuramenConnectionsEvicted}
      - {eval_time: 30m, alertname: DuramenTenantLimitNear}
      - {eval_time: 30m, alertname: DuramenQueriesFailing}
      - {eval_time: 30m, alertname: DuramenRuleEvaluationPaused}
      - {eval_time: 30m, alertname: DuramenRuleGroupSkipped}
      - {eval_time: 30m, alertname: DuramenRuleFileNotLoaded}
      - {eval_time: 30m, alertname: DuramenPushgatewayRepetitionFailing}

  - name: two clusters with the same pod names and tenants do not affect each other
    interval: 1m
    input_series:
      - {series: 'duramen_auth_credentials_hash{namespace="one", instance="pod-0"}', values: 0x30}
      - {series: 'duramen_auth_credentials_hash{namespace="two", instance="pod-0"}', values: 7x30}
      - {series: 'duramen_health_check_status{namespace="one", instance="pod-0", check="peers"}', values: 1x30}
      - {series: 'duramen_health_check_status{namespace="two", instance="pod-0", check="zones"}', values: 1x30}
      - {series: 'duramen_ruler_notification_failures_total{namespace="one", instance="pod-0"}', values: 0+1x30}
      - {series: 'duramen_ruler_notifications_sent_total{namespace="two", instance="pod-0"}', values: 0+1x30}
      - {series: 'duramen_ha_claims_total{namespace="one", instance="pod-0", result="failed"}', values: 0+10x30}
      - {series: 'duramen_ha_claims_total{namespace="two", instance="pod-0", result="ok"}', values: 0+1000x30}
      - series: duramen_distributor_discarded_samples_total{namespace="one", instance="pod-0", tenant="x", reason="too_old"}
        values: 0+1x30
      - series: duramen_distributor_discarded_samples_total{namespace="two", instance="pod-0", tenant="x", reason="too_old"}
        values: 0+1x30
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DuramenMembersUnreachable", namespace="one"}', value: 1}
          - {labels: '{alertname="DuramenZoneDown", namespace="two"}', value: 1}
          - {labels: '{alertname="DuramenNotificationsFailing", namespace="one"}', value: 1}
          - {labels: '{alertname="DuramenHAVotesFailing", namespace="one"}', value: 1}
          - {labels: '{alertname="DuramenSamplesDiscarded", namespace="one"}', value: 1}
          - {labels: '{alertname="DuramenSamplesDiscarded", namespace="two"}', value: 1}
