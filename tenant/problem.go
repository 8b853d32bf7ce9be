package tenant

// ProblemKind states what the value of a Problem measures. It completes the name of a usage series.
type ProblemKind string

// The kinds of problems. The metrics reference describes them.
const (
	FailingRules          ProblemKind = "failing_rules"
	RuleLag               ProblemKind = "rule_lag_seconds"
	FailedNotifications   ProblemKind = "failed_notifications_per_minute"
	AlertsWithoutReceiver ProblemKind = "alerts_without_receiver"
	SeriesConflicts       ProblemKind = "series_conflicts"
	WriteOutage           ProblemKind = "write_outage_seconds"
	WriteWarnings         ProblemKind = "write_warnings"
)

// HealthCopyAnnotation marks the tenant's copy of a built-in alert on its way to the built-in Alertmanager.
const HealthCopyAnnotation = "__health_copy__"

// Problem is a current fault that affects one tenant. The tenant can see all fields.
type Problem struct {
	Tenant string      `json:"tenant"`
	Kind   ProblemKind `json:"kind"`
	// Reason is one of a few constants, or "".
	Reason string  `json:"reason,omitempty"`
	Value  float64 `json:"value"`
	// Example describes one instance of the problem.
	Example string `json:"example,omitempty"`
}
