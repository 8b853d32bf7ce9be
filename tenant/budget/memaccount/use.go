package memaccount

// Use is the purpose of charged memory.
type Use int

// The first three uses are working memory. The others are state.
const (
	// Requests is for request bodies and their decoded forms, and for responses other than query results.
	Requests Use = iota
	// Queries is for the concurrency slots of queries, which cover a result until it is sent.
	Queries
	// QueryBuffers is for queries without such a slot, which are waiting queries and streamed remote reads.
	// No pool admits this memory, so it may take only a quarter of an account.
	QueryBuffers

	// Rules is for rule definitions and their parsed forms.
	Rules
	// Alerts is for the alerts and results that rules keep between evaluations, and for queued notifications.
	Alerts
	// Templates is for parsed templates and for their expansion.
	Templates
	// HAPairs is for the elected replicas of HA pairs.
	HAPairs
	// Pushgateway is for pushed groups.
	Pushgateway
	// Metadata is for the types, help texts and units of metrics.
	Metadata
	// Audits is for the series that are examined for merged or lost samples.
	Audits
	// Alertmanager is for the configuration, alerts, silences and history of the built-in Alertmanager.
	Alertmanager
	// Notifications is for routing and sending what the built-in Alertmanager has accepted.
	Notifications
	// Exemplars is for the exemplar buffers of ingesters.
	Exemplars
	// Selections is for the lists of matching series that ingesters cache.
	Selections

	useCount
)

var uses = [useCount]struct {
	name string
	// stateEighths is the part of the available memory up to which the use may raise a tenant's
	// state. It is 0 for working memory. Uses that a writer can grow at will stop earlier, so that they
	// cannot displace the tenant's alerts. HA pairs stop last, because writes need them. So do
	// notifications, because accepted alerts need them.
	stateEighths int64
}{
	Requests:     {"requests", 0},
	Queries:      {"queries", 0},
	QueryBuffers: {"query_buffers", 0},
	Rules:        {"rules", 6},
	Alerts:       {"alerts", 6},
	Templates:    {"templates", 6},
	HAPairs:      {"ha_pairs", 7},
	Pushgateway:  {"pushgateway", 4},
	Metadata:     {"metadata", 4},
	Audits:       {"audits", 3},

	Alertmanager:  {"alertmanager", 6},
	Notifications: {"notifications", 7},
	Exemplars:     {"exemplars", 2},
	Selections:    {"selections", 1},
}

// String returns the name of the use in metrics and APIs.
func (u Use) String() string { return uses[u].name }

// sharedDivisor returns the fraction of the budget for state, as its divisor, that all tenants together get for an
// optional use that almost every tenant has. It returns 0 for other uses. The rest remains for state that is not
// optional.
func (u Use) sharedDivisor() int64 {
	switch u {
	case Metadata:
		return 2
	case Exemplars:
		return 4
	case Selections:
		return 8
	default:
		return 0
	}
}

// isAlerting reports whether an alert needs the use on its way from a rule to a receiver.
func (u Use) isAlerting() bool {
	return u == Alerts || u == Templates || u == Alertmanager || u == Notifications
}

// balance holds a number of bytes for each use.
type balance [useCount]int64

func (b balance) total() (n int64) {
	for _, bytes := range b {
		n += bytes
	}
	return n
}

func (b balance) state() int64 { return b.total() - b[Requests] - b[Queries] - b[QueryBuffers] }
