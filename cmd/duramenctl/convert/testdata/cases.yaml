defaults of Mimir:
  from: mimir
  config: "limits: {ha_replica_label: pod}"
  want: {ha_replica_label: "", otlp_translation_strategy: UnderscoreEscapingWithoutSuffixes, rule_query_offset: 1m}
defaults of Cortex:
  from: cortex
  config: "{ruler: {external_labels: {a: x, b: x}}, blocks_storage: {tsdb: {max_exemplars: 9}}}"
  tenant: "ruler_external_labels: {b: z}, max_exemplars: 0"
  want: {rule_query_offset: 0s, retention_period: 0s, external_labels: {a: x, b: z}, max_exemplars_per_user: 9}
tenant enables HA:
  from: mimir
  config: "limits: {ha_replica_label: pod}"
  tenant: "accept_ha_samples: yes"
  want: {ha_replica_label: pod}
inherited drop_labels runs last:
  from: mimir
  config: "limits: {drop_labels: [a.b, c], metric_relabel_configs: [{action: drop, source_labels: [a], regex: b}]}"
  tenant: "metric_relabel_configs: [{target_label: x, replacement: '${1}', regex: ''}]"
  want:
    metric_relabel_configs: [{target_label: x, replacement: "${1}", regex: ""}, {action: labeldrop, regex: 'a\.b|c'}]
relabeling disabled:
  from: mimir
  config: "limits: {drop_labels: [a], metric_relabel_configs: [{action: drop, source_labels: [a], regex: b}]}"
  tenant: "metric_relabeling_enabled: false"
  want: {metric_relabel_configs: []}
null in Mimir:
  from: mimir
  config: "limits: {compactor_blocks_retention_period: 30d, drop_labels: [a]}"
  tenant: "compactor_blocks_retention_period: null, drop_labels: null"
  want: {retention_period: 30d, metric_relabel_configs: []}
null in Cortex:
  from: cortex
  config: "limits: {compactor_blocks_retention_period: 30d}"
  tenant: "compactor_blocks_retention_period: null"
  want: {retention_period: 0s}
merge order of Cortex:
  from: cortex
  tenant: "compactor_blocks_retention_period: 1d, <<: {compactor_blocks_retention_period: 1y}"
  want: {retention_period: 1y}
retention in minutes:
  {from: mimir, tenant: "compactor_blocks_retention_period: 6m", exit: 3, want: {retention_period: 0s}}
retention without a unit: {from: mimir, tenant: "compactor_blocks_retention_period: 90", exit: 1}
suspended tenant: {from: mimir, tenant: "ingestion_rate: 0", exit: 3, want: {ingestion_rate: 1}}
numbers:
  from: mimir
  config: "limits: {ingestion_burst_factor: 2}"
  tenant: "ingestion_rate: 010, max_global_metadata_per_user: 0, ingestion_tenant_shard_size: -1"
  want: {ingestion_rate: 8, ingestion_burst_size: 16, max_metadata_per_user: 1000000, ingestion_tenant_shard_size: 0}
out of range: {from: mimir, tenant: "creation_grace_period: 2h", exit: 3, want: {creation_grace_period: 30m}}
too many exemplars:
  {from: mimir, tenant: "max_global_exemplars_per_user: 2e7", exit: 3, want: {max_exemplars_per_user: 10000000}}
limit per ingester: {from: cortex, tenant: "max_series_per_metric: 7", exit: 3, want: {max_series_per_metric: null}}
disabled features: {from: mimir, tenant: "request_rate: 0, max_fetched_chunks_per_query: 2e6, max_query_lookback: 0d"}
one kind of rules: {from: mimir, tenant: "ruler_alerting_rules_evaluation_enabled: false", exit: 3}
blocked queries:
  from: mimir
  tenant: "blocked_queries: [{pattern: up}, {pattern: '.*', regex: true, time_range_longer_than: 1d}]"
  exit: 3
  want: {blocked_queries: [{pattern: up, regex: false}]}
rejected queries:
  from: cortex
  config: "limits: {query_rejection: {enabled: true}}"
  tenant: "query_rejection: {query_attributes: [{regex: a|b}]}"
  want: {blocked_queries: [{pattern: ".*(?-s:a|b).*", regex: true}]}
invalid rule: {from: mimir, tenant: "metric_relabel_configs: [{action: drop, regexp: a}]", exit: 1}
swapped files: {from: mimir, config: "overrides: {}", exit: 1}
rule that the server rejects: {from: mimir, tenant: "metric_relabel_configs: [{action: drop}]", exit: 1}
rejected queries as served at /runtime_config:
  from: cortex
  tenant: "query_rejection: {enabled: true, query_attributes: [{api_type: '', regex: a, compiledregex: a}]}"
  want: {blocked_queries: [{pattern: ".*(?-s:a).*", regex: true}]}
failed download: {from: mimir, config: "\n", exit: 1}
error response: {from: mimir, config: '{"status": "error"}', exit: 1}
part of Helm values: {from: mimir, config: "structuredConfig: {limits: {ingestion_rate: 1}}", exit: 1}
configuration without limits: {from: mimir, config: "multitenancy_enabled: false", want: {retention_period: 0s}}
regex without a value in Cortex:
  from: cortex
  tenant: "metric_relabel_configs: [{source_labels: [env], regex: null, target_label: env, replacement: none}]"
  want: {metric_relabel_configs: [{source_labels: [env], regex: "", target_label: env, replacement: none}]}
fields without a value in Mimir:
  from: mimir
  tenant: "metric_relabel_configs: [{source_labels: [a], regex: , target_label: b, replacement: null}]"
  want: {metric_relabel_configs: [{source_labels: [a], target_label: b}]}
rule that reads the replica label:
  from: mimir
  tenant: "accept_ha_samples: true, metric_relabel_configs: [{action: drop, source_labels: [__replica__], regex: .+}]"
  exit: 3
rate per distributor: {from: cortex, tenant: "ingestion_rate: 5", exit: 3, want: {ingestion_rate: 5}}
global rate: {from: cortex, config: "limits: {ingestion_rate_strategy: global}", tenant: "ingestion_rate: 5"}
