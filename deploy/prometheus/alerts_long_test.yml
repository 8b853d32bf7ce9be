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

  - name: an upgrade that stays unfinalized fires an alert
    interval: 2h
    input_series:
      - {series: 'duramen_bucket_pending_format_levels{namespace="one", instance="a"}', values: 1x85}
      - {series: 'duramen_bucket_pending_format_levels{namespace="two", instance="a"}', values: 0x85}
    alert_rule_test:
      - {eval_time: 6d, alertname: DuramenUpgradeNotFinalized}
      - eval_time: 7d
        alertname: DuramenUpgradeNotFinalized
        exp_alerts:
          - exp_labels: {severity: warning, namespace: one}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenupgradenotfinalized
              summary: An upgrade of Duramen has not been finalized for 7 days.
              description: >-
                Duramen still writes the formats of the previous release, so features that need new formats are
                unavailable. If you no longer need to roll back, run duramenctl upgrade finalize.

  - name: retention rules before finalization fire an alert
    interval: 2h
    input_series:
      - {series: 'duramen_compactor_skipped_blocks{reason="not_finalized"}', values: 0 1x14}
    alert_rule_test:
      - {eval_time: 2h, alertname: DuramenRetentionRulesNotFinalized}
      - eval_time: 26h
        alertname: DuramenRetentionRulesNotFinalized
        exp_alerts:
          - exp_labels: {severity: warning, reason: not_finalized}
            exp_annotations:
              runbook_url: >-
                https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#duramenretentionrulesnotfinalized
              summary: Retention by selector is configured, but the upgrade is not finalized.
              description: >-
                Expired series are not erased, and release 0.1.0 would ignore the rules. Run duramenctl
                upgrade finalize. Before a rollback, set retention_period to the longest keep.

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
