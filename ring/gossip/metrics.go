package gossip

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
	"github.com/duramendb/duramen/ring"
)

// Values of the reason label for dropped gossip messages.
const (
	reasonLabel     = "cluster_label"
	reasonCluster   = "cluster"
	reasonKey       = "encryption_key"
	reasonMalformed = "malformed"
	reasonTooLarge  = "too_large"
	reasonOverload  = "overload"
)

type metrics struct {
	members   *prometheus.GaugeVec
	oldest    prometheus.Gauge
	skewed    prometheus.Gauge
	ownership prometheus.Gauge
	dropped   *prometheus.CounterVec
	problems  *prometheus.GaugeVec
}

func newMetrics(reg prometheus.Registerer, n *Node) *metrics {
	factory := promauto.With(reg)
	m := &metrics{
		members: factory.NewGaugeVec(prometheus.GaugeOpts{
			Name: "duramen_ring_members",
			Help: "Number of ring members by role and state, as seen by this instance. DEAD members have no " +
				"recent heartbeat.",
		}, []string{"role", "state"}),
		ownership: factory.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ring_ownership_ratio",
			Help: "Fraction of all series for which this instance receives a replica. It is 0 unless the instance is " +
				"an ingester that accepts writes.",
		}),
		oldest: factory.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ring_oldest_heartbeat_seconds",
			Help: "Age of the oldest heartbeat among the ring members that have not left. A growing value means that " +
				"a member is down.",
		}),
		skewed: factory.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ring_skewed_members",
			Help: "Number of ring members whose clock differs from this member's by more than one minute.",
		}),
		dropped: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_ring_dropped_messages_total",
			Help: `Total number of dropped gossip messages, by reason. If the reason is "cluster", "cluster_label" ` +
				`or "encryption_key", the sender belongs to another cluster or uses a different encryption key.`,
		}, []string{"reason"}),
		problems: factory.NewGaugeVec(prometheus.GaugeOpts{
			Name: "duramen_ring_problem",
			Help: "Whether this ring member has a problem of the given kind that needs operator action (1) or not " +
				"(0). The /ring page and the log describe the problem.",
		}, []string{"kind"}),
	}
	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_ring_gossip_members",
		Help: "Number of members reachable by gossip, including this member. A drop while no member was stopped " +
			"indicates a network partition.",
	}, func() float64 { return float64(n.size()) })
	gaugefunc.Register(reg, prometheus.GaugeOpts{
		Name: "duramen_ring_record_epoch",
		Help: "Version of the membership record that this instance uses. A routine restart does not change it.",
	}, func() float64 { return float64(n.Ring().Epoch()) })
	for _, reason := range []string{
		reasonLabel, reasonCluster, reasonKey, reasonMalformed, reasonTooLarge, reasonOverload,
	} {
		m.dropped.WithLabelValues(reason)
	}
	return m
}

// stateDead is the value of the "state" metric label for a ring member that is considered dead. It
// replaces the state that the member last reported, such as ACTIVE.
const stateDead = "DEAD"

// observe updates the gauges that are derived from the ring. It must not be called concurrently.
func (m *metrics) observe(t *transport, r *ring.Ring, now time.Time) {
	counts, oldest, skewed := map[string]int{}, now.UnixMilli(), 0
	for _, member := range r.All() {
		if member.State == ring.Left {
			continue
		}
		if member.Seen > 0 { // A disk in the record may have no entry.
			oldest = min(oldest, member.Seen)
		}
		if t.skew(&member) != 0 {
			skewed++
		}
		state := member.State.String()
		if !r.Alive(member, now) {
			state = stateDead
		}
		for _, role := range member.Roles {
			counts[string(role)+state]++
		}
	}

	for _, role := range []ring.Role{
		ring.RoleDistributor, ring.RoleIngester, ring.RoleQuerier, ring.RoleStoreGateway, ring.RoleCompactor,
		ring.RoleRuler,
	} {
		for _, state := range []string{
			stateDead, ring.Joining.String(), ring.Active.String(), ring.ReadOnly.String(), ring.Leaving.String(),
			ring.Unknown.String(),
		} {
			m.members.WithLabelValues(string(role), state).Set(float64(counts[string(role)+state]))
		}
	}
	m.oldest.Set(float64(now.UnixMilli()-oldest) / 1000)
	m.skewed.Set(float64(skewed))
	m.ownership.Set(r.Placement("", 0).Share(t.instance.ID))
}
