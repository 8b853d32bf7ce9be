package health

import (
	"context"
	"slices"
)

// Condition declares a health check. docs/reference/health-checks.md is generated from the conditions.
//
// Add a row to conditions, and pass its name to watch or probe where cmd/duramen/app builds the component.
// A condition that requests cause also gets a row in events, and a call of Events.Raise.
type Condition struct {
	// Name must not change, because alerts select it.
	Name string
	// Warning and Failing describe in Markdown when the check has that state.
	Warning, Failing string
	// Alerts lists the bundled alerts for the condition. If it is empty, DuramenHealthCheckFailing applies.
	Alerts []string
}

// Conditions returns all conditions.
func Conditions() []Condition { return slices.Clone(conditions) }

// NewCheck returns the check that probes a condition. It panics if the condition is not declared.
func NewCheck(name string, probe func(context.Context) error) Check {
	if !slices.ContainsFunc(conditions, func(c Condition) bool { return c.Name == name }) {
		panic("health: undeclared condition " + name)
	}
	return Check{Name: name, Run: probe}
}

var conditions = []Condition{
	{
		Name:    "writes",
		Failing: "Writes fail for 20 s, even for one tenant, or one write hangs for 30 s.",
		Alerts:  []string{"DuramenWritesFailing"},
	},
	{
		Name:    "ingester writes",
		Failing: "Writes fail for 20 s, even for one tenant, or one write hangs for 30 s.",
		Alerts:  []string{"DuramenWritesFailing"},
	},
	{
		Name:    "disk space",
		Warning: "Free space is less than 5% of the volume above `ingester.min_free_bytes`.",
		Failing: "Free space is below that setting.",
		Alerts:  []string{"DuramenDiskNearlyFull"},
	},
	{
		Name:    "memory",
		Warning: "The [memory budgets](../operations/capacity-planning.md#memory-budgets) do not fit into the limit.",
	},
	{
		Name:    "memory pressure",
		Warning: "Live memory exceeds 72% of the limit.",
		Alerts:  []string{"DuramenMemoryNearLimit"},
	},
	{
		Name: "tenant memory",
		Warning: "A tenant's [memory account](../how-to/multi-tenancy.md#memory-accounts) was full in the last 5 " +
			"minutes.",
		Alerts: []string{"DuramenTenantMemoryExhausted"},
	},
	{
		Name:    "file descriptors",
		Warning: "80% of the limit is in use, or a tenant has no room to grow.",
		Failing: "Fewer than 32 are free.",
		Alerts:  []string{"DuramenFileDescriptorsLow"},
	},
	{
		Name:    "bucket",
		Failing: "The bucket cannot be read, or has a different identity.",
		Alerts:  []string{"DuramenBucketUnavailable", "DuramenBucketIdentityMismatch"},
	},
	{
		Name:    "bucket writes",
		Failing: "A test object cannot be written or deleted.",
		Alerts:  []string{"DuramenBucketNotWritable"},
	},
	{
		Name:    "bucket latency",
		Warning: "A small request takes more than 2 s.",
		Alerts:  []string{"DuramenBucketSlow"},
	},
	{
		Name:    "certificates",
		Warning: "A TLS certificate expires soon.",
		Failing: "A certificate is not valid, or a TLS file cannot be loaded.",
		Alerts:  []string{"DuramenCertificateExpiring", "DuramenCertificateInvalid"},
	},
	{
		Name: "tenant limits",
		Warning: "A tenant exceeded `ingestion_rate`, `max_global_series_per_user` or `max_series_per_metric` in the " +
			"last 2 minutes.",
		Alerts: []string{"DuramenTenantRateLimited", "DuramenTenantSeriesLimit", "DuramenSamplesDiscarded"},
	},
	{
		Name:    "series writers",
		Warning: "Several clients wrote to one series in the last 5 minutes.",
		Alerts:  []string{"DuramenSeriesHaveSeveralWriters"},
	},
	{
		Name:    "ha pairs",
		Warning: "The series of an HA standby are not stored from its leader.",
		Alerts:  []string{"DuramenHAPairLosesSeries"},
	},
	{
		Name:    "zones",
		Warning: "An ingester is unreachable, or a zone has no ingester.",
		Alerts:  []string{"DuramenZoneDown"},
	},
	{
		Name:    "peers",
		Warning: "A ring member is unreachable.",
		Alerts:  []string{"DuramenMembersUnreachable"},
	},
	{
		Name: "alertmanager",
		Warning: "Notifications fail, or a default Alertmanager does not respond to the empty notification that is " +
			"sent every minute.",
		Alerts: []string{"DuramenAlertmanagerUnreachable"},
	},
	{
		Name:    "metric metadata",
		Warning: "[Metric metadata](../concepts/durability.md#metadata-and-exemplars) cannot be saved in the bucket.",
	},
	{
		Name: "metric usage",
		Warning: "The [queried metrics](../how-to/unused-metrics.md#limits-of-the-record) cannot be saved in the " +
			"bucket.",
	},
	{
		Name:    "credentials",
		Failing: "The credentials file cannot be loaded.",
		Alerts:  []string{"DuramenCredentialsNotLoaded"},
	},
	{
		Name:    "issuer keys",
		Warning: "The keys of a JWT issuer cannot be fetched or saved. The last keys stay valid.",
		Failing: "The issuer has no earlier keys either.",
		Alerts:  []string{"DuramenIssuerKeysUnavailable"},
	},
	{
		Name: "logins",
		Warning: "A client secret is unreadable, or the login rate was exceeded in the last minute. Or an issuer was " +
			"unavailable or rejected the client for three logins in a row, most recently within an hour. See the " +
			"[fixes](../how-to/single-sign-on.md#errors).",
	},
	{
		Name:    "limits",
		Failing: "The overrides file cannot be loaded.",
		Alerts:  []string{"DuramenOverridesNotLoaded"},
	},
	{
		Name:    "rules",
		Failing: "A rule file cannot be loaded.",
		Alerts:  []string{"DuramenRuleFileNotLoaded"},
	},
	{
		Name:    "write parameters",
		Warning: "A write was rejected for an unsupported URL parameter in the last 3 minutes.",
	},
	{
		Name:    "backup",
		Warning: "No backup has succeeded within `backup.max_age`.",
		Alerts:  []string{"DuramenBackupTooOld"},
	},
	{
		Name:    "block repairs",
		Warning: "A repair lost samples, or was withheld.",
		Alerts:  []string{"DuramenLossyRepair", "DuramenRepairWithheld"},
	},
	{
		Name: "local blocks",
		Warning: "A block upload failed, corrupt data was quarantined, or a head compaction has waited 2 minutes for " +
			"reads.",
		Failing: "A head compaction failed, or has spent 30 minutes on one block range.",
	},
	{
		Name:    "rule groups",
		Warning: "A rule group is skipped after repeated crashes.",
		Alerts:  []string{"DuramenRuleGroupSkipped"},
	},
	{
		Name: "stopped rules",
		Warning: "Rule groups are disabled by `limits.rules_disabled`, or [lack " +
			"memory](../how-to/rules.md#memory-of-rules).",
	},
	{
		Name:    "stored rules",
		Failing: "The bucket has lost a tenant's rules.",
	},
	{
		Name:    "built-in alertmanager",
		Warning: "A tenant's Alertmanager state cannot be loaded or saved, or its stored configuration is invalid.",
	},
	{
		Name: "merged streams",
		Warning: "Different relabeled series, or streams of OTLP, Influx or text writes, were stored as one series " +
			"in the last 5 minutes.",
		Alerts: []string{"DuramenStreamsMerged"},
	},
	{
		Name:    "stream files",
		Warning: "An ingester cannot read or write the files `streams` and `streams.old` of a tenant.",
	},
	{
		Name: "unverified retries",
		Warning: "In the last 2 minutes, a sample equaled a stored sample, and [their origins could not be " +
			"compared](../concepts/write-path.md#retries-and-collisions).",
	},
	{
		Name:    "ingester",
		Failing: "The data directory is not writable. `/ready` also fails.",
	},
	{
		Name:    "manifests",
		Failing: "The tenants in the bucket cannot be listed, or the bucket has lost a tenant's manifest.",
	},
	{
		Name:    "clock",
		Failing: "Clock skew was detected.",
	},
	{
		Name:    "ring",
		Failing: "The member needs operator action. See `/ring`.",
	},
	{
		Name:    "shared bucket",
		Failing: "The bucket lacks an object that an ingester has written.",
	},
	{
		Name: "single node",
		Failing: "The bucket lists the ingesters of a cluster or a lost range, or is an outdated copy. The check " +
			"also fails while queries warn because the node could not read the membership record or the receipts " +
			"after its start.",
	},
	{
		Name:    "startup",
		Failing: "The process has not started within 15 minutes.",
	},
}
