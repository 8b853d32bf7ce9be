# Unit tests for the alerting rules that fire after hours or days. They are separate from alerts_test.yml, because a
# long evaluation interval keeps them fast. Run them with: promtool test rules alerts_long_test.yml
rule_files: [alerts.yml]
evaluation_interval: 2h

tests:
  - name: mixed versions fire an alert only within one cluster
    interval: 2h
    input_series:
      - {series: 'duramen_build_info{namespace="one", instance="a", version="0.1.0"}', values: 1x4}
      - {series: 'duramen_build_info{namespace="one", instance="b", version="0.2.0"}', values: 1x4}
      - {series: 'duramen_build_info{namespace="two", instance="a", version="0.3.0"}', values: 1x4}
      - {series: 'duramen_build_info{namespace="two", instance="b", version="0.3.0"}', values: 1x4}
    alert_rule_test:
      - {eval_time: 4h, alertname: DuramenMixedVersions}
      - eval_time: 6h
        alertname: DuramenMixedVersions
        exp_alerts:
          - exp_labels: {severity: warning, namespace: one}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenmixedversions
              summary: The cluster has run 2 versions of Duramen for 6 hours.
              description: >-
                An upgrade or a rollback has not finished. Run duramenctl upgrade status to list the instances of each
                version, and replace the remaining ones.

  - name: overdue retention rewrites fire an alert
    interval: 2h
    input_series:
      - {series: 'duramen_compactor_retention_due_blocks', values: 0 1x14}
    alert_rule_test:
      - {eval_time: 2h, alertname: DuramenRetentionRewritesBehind}
      - eval_time: 26h
        alertname: DuramenRetentionRewritesBehind
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenretentionrewritesbehind
              summary: Rewrites for retention by selector have been pending for a day.
              description: >-
                Expired series are hidden from queries, but are still in the bucket. Check /compactor for the
                affected tenants and the last error.
