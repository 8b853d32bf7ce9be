# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a server that is away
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
              summary: Duramen on a:9009 does not answer.
              description: Senders keep about two hours of samples; after that they are lost. Look at the process and its log.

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
              summary: The data volume of a:9009 has only 8% free.
              description: >-
                Free space is less than 5% of the volume above ingester.min_free_bytes. Below that setting, writes get 503.
                Enlarge the volume, or find out why blocks are not uploaded.

  - name: one cause raises one alert, and a check without its own alert is covered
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

  - name: a bucket that takes no blocks
    interval: 5m
    input_series:
      - {series: 'duramen_ingester_oldest_unshipped_block_age_seconds{instance="a:9009"}', values: 0+300x40}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenBlocksNotShipped", alertstate="firing"}
        eval_time: 120m
      - expr: count(ALERTS{alertname="DuramenBlocksNotShipped", alertstate="firing"})
        eval_time: 150m
        exp_samples: [{value: 1}]

  - name: a bucket that is another one
    interval: 1m
    input_series:
      - {series: 'duramen_bucket_identity_mismatch{instance="a:9009"}', values: 0x10 1x10 0x10}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenBucketRefused", alertstate="firing"}
        eval_time: 12m
      - expr: count(ALERTS{alertname="DuramenBucketRefused", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{value: 1}]
      - expr: ALERTS{alertname="DuramenBucketRefused", alertstate="firing"}
        eval_time: 25m

  - name: samples that are refused, by tenant and reason
    interval: 1m
    input_series:
      - {series: 'duramen_distributor_refused_samples_total{tenant="x", reason="too_old", instance="a:9009"}', values: 0+5x30}
      - {series: 'duramen_distributor_refused_samples_total{tenant="y", reason="too_old", instance="a:9009"}', values: 7x30}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenRefusesSamples", alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: ALERTS{alertname="DuramenRefusesSamples", alertstate="firing", severity="warning", tenant="x", reason="too_old"}
            value: 1

  - name: queries that fail through no fault of the client
    interval: 1m
    input_series:
      - {series: 'duramen_querier_errors_total{kind="corrupt", instance="a:9009"}', values: 0+1x30}
      - {series: 'duramen_querier_errors_total{kind="invalid", instance="a:9009"}', values: 0+9x30}
    promql_expr_test:
      - expr: count by (kind) (ALERTS{alertname="DuramenQueriesFail", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{kind="corrupt"}', value: 1}]

  - name: damage
    interval: 1m
    input_series:
      - {series: 'duramen_ingester_damaged_tenants{instance="a:9009"}', values: 0x3 2x10}
      - {series: 'duramen_ingester_wal_sync_failures_total{instance="a:9009"}', values: 0x3 1x10}
      - {series: 'duramen_http_panics_total{instance="a:9009"}', values: 0x3 1x10}
      - {series: 'duramen_ingester_longest_head_seconds{instance="a:9009"}', values: 20000x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"DuramenDamagedTenant|DuramenWriteLogFails|DuramenFault", alertstate="firing"})
        eval_time: 2m
      - expr: count by (alertname) (ALERTS{alertname=~"DuramenDamagedTenant|DuramenWriteLogFails|DuramenFault", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DuramenDamagedTenant"}', value: 1}
          - {labels: '{alertname="DuramenWriteLogFails"}', value: 1}
          - {labels: '{alertname="DuramenFault"}', value: 1}
      - expr: ALERTS{alertname="DuramenTenantNotCut", alertstate="firing"}
        eval_time: 40m

  - name: a bucket and its manifests that drift apart
    interval: 1m
    input_series:
      - {series: 'duramen_reconcile_damaged_blocks{instance="a:9009"}', values: 0x3 2x100}
      - {series: 'duramen_reconcile_foreign_deletions{instance="a:9009"}', values: 0x3 2x100}
      - {series: 'duramen_reconcile_excluded_blocks{reason="uncovered_output", instance="a:9009"}', values: 1x100}
      - {series: 'duramen_reconcile_excluded_blocks{reason="covered", instance="a:9009"}', values: 9x100}
      - {series: 'duramen_reconcile_failing_tenants{instance="a:9009"}', values: 1x100}
      - {series: 'duramen_reconcile_last_scan_timestamp_seconds{instance="b:9009"}', values: 0x300}
      - {series: 'duramen_reconcile_last_scan_timestamp_seconds{instance="c:9009"}', values: 60x300}
      - {series: 'duramen_reconcile_last_scan_timestamp_seconds{instance="d:9009"}', values: 60+60x300}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname=~"DuramenBlock.+|DuramenForeign.+|DuramenNotReconciled", alertstate="firing"})
        eval_time: 10m
      - expr: count by (alertname, reason) (ALERTS{alertname=~"DuramenBlock.+|DuramenForeign.+|DuramenNotReconciled", alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="DuramenForeignDeletion"}', value: 1}
          - {labels: '{alertname="DuramenBlockMissing"}', value: 1}
          - {labels: '{alertname="DuramenBlockNotListed", reason="uncovered_output"}', value: 1}
          - {labels: '{alertname="DuramenNotReconciled"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="DuramenNotReconciled", alertstate="firing", instance!="a:9009"})
        eval_time: 200m
        exp_samples: [{labels: '{instance="c:9009"}', value: 1}]

  - name: a slot that is not compacted, and one that takes its time
    interval: 5m
    input_series:
      - {series: 'duramen_compactor_oldest_uncompacted_range_age_seconds{instance="a:9009"}', values: 0+300x180}
      - {series: 'duramen_compactor_oldest_uncompacted_range_age_seconds{instance="b:9009"}', values: 0+300x60 0x120}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenNotCompacted", alertstate="firing"}
        eval_time: 12h
      - expr: ALERTS{alertname="DuramenNotCompacted", alertstate="firing"}
        eval_time: 14h
        exp_samples:
          - labels: 'ALERTS{alertname="DuramenNotCompacted", alertstate="firing", instance="a:9009", severity="warning"}'
            value: 1

  - name: a full series cache with misses, a full one without, and churn in a cache with room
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

  - name: rules that are late, and a takeover that soon catches up
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_behind_seconds{instance="a:9009"}', values: 0x3 60+60x20}
      - {series: 'duramen_ruler_behind_seconds{instance="b:9009"}', values: 0x3 300 200 0x20}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenRulesBehind", alertstate="firing"}
        eval_time: 7m
      - expr: ALERTS{alertname="DuramenRulesBehind", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="DuramenRulesBehind", alertstate="firing", instance="a:9009", severity="critical"}', value: 1}

  - name: rules that keep waiting, and rules that wait only for the backlog
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_waiting_groups{instance="a:9009"}', values: 3x20}
      - {series: 'duramen_ruler_waiting_groups{instance="b:9009"}', values: 0x12 3x5 0x5}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DuramenRulesWaiting", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{instance="a:9009"}', value: 1}

  - name: a rule file that stays invalid, and a rule file that is corrected at once
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_failed_rule_files{instance="a:9009"}', values: 0x3 1x10}
      - {series: 'duramen_ruler_failed_rule_files{instance="b:9009"}', values: 0x3 1 0x10}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="DuramenRuleFileNotLoaded", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{instance="a:9009"}', value: 1}

  - name: alerts that no Alertmanager takes, that one of two takes, and that end with the process
    interval: 1m
    input_series:
      - {series: 'duramen_ruler_notification_failures_total{instance="away:9009"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notifications_dropped_total{instance="refused:9009", reason="refused"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notification_failures_total{instance="half:9009"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notifications_sent_total{instance="half:9009"}', values: 0+1x50}
      - {series: 'duramen_ruler_notifications_dropped_total{instance="stopped:9009", reason="stopped"}', values: 0x5 1+1x40}
      - {series: 'duramen_ruler_notifications_sent_total{instance="away:9009"}', values: 0+1x5 5x40}
    promql_expr_test:
      - expr: ALERTS{alertname="DuramenAlertsNotSent", alertstate="firing"}
        eval_time: 8m
      - expr: count by (instance) (ALERTS{alertname="DuramenAlertsNotSent", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="away:9009"}', value: 1}
          - {labels: '{instance="refused:9009"}', value: 1}
