package compat

// setting maps keys and flags of the main configuration, which are separated by white space, to the path of a
// Duramen setting. The target is empty if Duramen needs no such setting.
type setting struct{ keys, flags, target, note string }

func (s setting) hint(target string) string {
	switch {
	case s.target == "":
		return "; remove it: " + s.note
	case s.note != "":
		return "; use " + target + " instead (" + s.note + ")"
	default:
		return "; did you mean " + target + "?"
	}
}

var mainSettings = []setting{
	{
		"runtime_config overrides limits.per_tenant_override_config",
		"runtime-config.file limits.per-user-override-config",
		"limits.overrides_file", "duramenctl limits convert translates the file",
	},
	{"", "runtime-config.reload-period", "limits.reload_period", ""},
	{"limits_config", "", "limits", ""},
	{"blocks_storage common storage ruler_storage alertmanager_storage", "", "bucket", "one bucket holds all data"},
	{"bucket.storage_prefix", "blocks-storage.storage-prefix", "bucket.prefix", ""},
	{
		"bucket.filesystem.dir", "blocks-storage.filesystem.dir common.storage.filesystem.dir",
		"bucket.filesystem.directory", "",
	},
	{
		"bucket.tsdb compactor.data_dir ruler.rule_path",
		"blocks-storage.tsdb.dir blocks-storage.bucket-store.sync-dir compactor.data-dir ruler.rule-path",
		"data_dir", "one top-level directory holds all local data",
	},
	{"", "blocks-storage.tsdb.retention-period", "ingester.local_retention_period", ""},
	{"", "blocks-storage.tsdb.ship-interval", "ingester.ship_interval", ""},
	{
		"multitenancy_enabled auth_enabled", "auth.multitenancy-enabled auth.enabled",
		"tenancy.header_required", "a tenant header is never ignored",
	},
	{"no_auth_tenant", "auth.no-auth-tenant", "tenancy.default_tenant", ""},
	{"tenant_federation", "tenant-federation.enabled", "limits.max_tenants_per_query", "1 disables federation"},
	{"server.http_listen_port", "server.http-listen-port", "server.http_listen_address", "such as :9009"},
	{"server.grpc_listen_port", "server.grpc-listen-port", "server.grpc_listen_address", "such as :9095"},
	{"server.http_tls_config", "server.http-tls-cert-path", "server.web_config_file", "in Prometheus' format"},
	{"server.graceful_shutdown_timeout", "server.graceful-shutdown-timeout", "server.shutdown_timeout", ""},
	{"server.log_level", "", "log.level", ""},
	{"server.log_format", "", "log.format", ""},
	{"memberlist.join_members", "", "memberlist.join", ""},
	{
		"memberlist.bind_addr memberlist.bind_port", "memberlist.bind-addr memberlist.bind-port",
		"memberlist.bind_address", "such as :7946",
	},
	{
		"ingester.ring ingester.lifecycler distributor.ring ruler.ring compactor.sharding_ring store_gateway", "",
		"ring", "all roles share this top-level section",
	},
	{"", "ingester.ring.replication-factor distributor.replication-factor", "ring.replication_factor", ""},
	{"", "ingester.ring.instance-availability-zone ingester.availability-zone", "ring.instance_zone", ""},
	{"ring.kvstore", "ring.store ingester.ring.store", "", "the ring always uses gossip"},
	{"ingester_client", "", "grpc_client", ""},
	{"distributor.ha_tracker", "distributor.ha-tracker.enable", "", "HA pairs are deduplicated by default"},
	{"distributor.shard_by_all_labels", "distributor.shard-by-all-labels", "", "sharding is automatic"},
	{"distributor.max_recv_msg_size", "distributor.max-recv-msg-size", "limits.max_request_bytes", ""},
	{
		"frontend frontend_worker query_range query_scheduler", "querier.frontend-address querier.scheduler-address",
		"", "queriers queue, split and cache queries",
	},
	{"compactor.compaction_interval", "compactor.compaction-interval", "compactor.interval", ""},
	{"compactor.compaction_concurrency", "compactor.compaction-concurrency", "compactor.concurrency", ""},
	{"compactor.deletion_delay", "compactor.deletion-delay", "manifest.deletion_delay", ""},
	{"ruler.alertmanager_url", "ruler.alertmanager-url", "ruler.alertmanager_urls", ""},
	{"ruler.enable_api", "ruler.enable-api experimental.ruler.enable-api", "", "the rules API is always enabled"},
	{"alertmanager", "alertmanager.configs.fallback", "ruler.alertmanager_config_file", "rulers run the Alertmanager"},
	{"usage_stats", "usage-stats.enabled", "", "Duramen sends no usage statistics"},
}

// bucketFlags lists the storage flags that differ only in their prefix.
var bucketFlags = []string{
	"backend", "s3.bucket-name", "s3.endpoint", "s3.region", "s3.insecure", "s3.access-key-id",
	"s3.secret-access-key", "s3.session-token", "gcs.bucket-name", "azure.account-name", "azure.account-key",
	"azure.container-name",
}

// limitFlags maps flags to the keys of limits, if FlagHint cannot derive the key.
var limitFlags = map[string]string{
	"distributor.ingestion-rate-limit":             "ingestion_rate",
	"distributor.ingestion-rate-limit-strategy":    "ingestion_rate_strategy",
	"distributor.request-rate-limit":               "request_rate",
	"distributor.drop-label":                       "drop_labels",
	"distributor.ha-tracker.enable-for-all-users":  "accept_ha_samples",
	"distributor.ha-tracker.cluster":               "ha_cluster_label",
	"distributor.ha-tracker.replica":               "ha_replica_label",
	"distributor.ha-tracker.max-clusters":          "ha_max_clusters",
	"distributor.otel-promote-resource-attributes": "promote_otel_resource_attributes",
	"validation.max-length-label-name":             "max_label_name_length",
	"validation.max-length-label-value":            "max_label_value_length",
	"validation.create-grace-period":               "creation_grace_period",
}
