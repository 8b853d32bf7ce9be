package ring

import (
	"fmt"
	"time"

	"github.com/duramendb/duramen/tenant"
)

// Forget checks whether an unreachable member can be removed from the ring without an operator's
// approval. This requires proof that all acknowledged samples of the member are in the bucket.
// Forget returns the tombstone to announce and the reasons why the proof fails, for display. The
// reasons are empty if and only if the proof holds. Forget does not modify the ring.
//
// An acknowledged sample is in a quorum of zones, so at least one other zone has it. The timestamp
// of a sample that arrived before the member's last heartbeat is at most the out-of-order window
// before that heartbeat, and at most the future tolerance after it. The sample is in the bucket
// once all ingesters of all other zones have shipped blocks past that range, provided that they are
// alive and have not lost data themselves.
func (r *Ring) Forget(id string, now time.Time) (t Tombstone, reasons []string) {
	m, ok := r.Get(id)
	if !ok {
		return Tombstone{}, []string{fmt.Sprintf("there is no member %q", id)}
	}

	t = Tombstone{
		ID: m.ID, Epoch: m.Epoch, Counter: m.Counter, At: now.UnixMilli(), Zone: zoneOf(r.cfg, &m),
		Floor: m.Heartbeat + m.heartbeatLag() + (r.cfg.HeartbeatTimeout + tenant.MaxFutureTolerance).Milliseconds(),
	}
	switch {
	case m.State == Left:
		return t, []string{"it left by itself, with everything in the bucket; its entry is kept for its floor"}
	case r.Alive(m, now):
		return t, []string{"it is alive"}
	case !m.Has(RoleIngester):
		return t, nil
	}
	return t, r.unproven(&m, now)
}

// shippingMargin returns how far past a time t an ingester must have shipped blocks, so that every
// sample it accepted before t is in the bucket.
func (r *Ring) margin() time.Duration { return max(r.cfg.OutOfOrderWindow, tenant.MaxFutureTolerance) }

// forgetBlockers returns the reasons why the samples of the unreachable ingester m are not proven
// to be in the bucket.
func (r *Ring) unproven(m *Member, now time.Time) (reasons []string) {
	if r.Quorum() < 2 {
		return []string{"there is one copy of each series, so nothing proves that the bucket has its samples"}
	}
	if m.LostBefore > 0 && !r.lossCleared(m) {
		reasons = append(reasons, "it had lost a disk before, and the other zones have not shipped what was on it")
	}

	if !m.HoldsData() {
		if zones := r.livingZones(now); zones < r.Quorum() {
			reasons = append(reasons, fmt.Sprintf("it was new when it was last heard of, and only ingesters of %d zones can say that it "+
				"took no samples since; %d are heard", r.Quorum(), zones))
		}
		return reasons
	}

	zone, others := zoneOf(r.cfg, m), map[string]bool{}
	need := m.Heartbeat + m.heartbeatLag() + (r.cfg.HeartbeatTimeout + r.margin()).Milliseconds()
	for i := range r.layout.ingesters {
		other := &r.layout.ingesters[i]
		name := zoneOf(r.cfg, other)
		if name == zone || !other.HoldsData() && other.LostBefore == 0 {
			continue
		}
		if reason := r.noWitness(other, m.Heartbeat, need, now); reason != "" {
			reasons = append(reasons, reason)
		}
		if other.Registered <= m.Heartbeat {
			others[name] = true
		}
	}

	if have, want := len(others), r.RF()-1; have < want {
		reasons = append(reasons, fmt.Sprintf(
			"%d other zones with ingesters of that time are known, and its samples may be in any of %d", have, want))
	}
	return reasons
}

// countLiveZones returns the number of zones that have a live ingester that is not JOINING.
func (r *Ring) livingZones(now time.Time) int {
	zones := map[string]bool{}
	for i := range r.layout.ingesters {
		if m := &r.layout.ingesters[i]; m.State != Joining && r.Alive(*m, now) {
			zones[zoneOf(r.cfg, m)] = true
		}
	}
	return len(zones)
}

// peerBlocker returns why other, an ingester of another zone, prevents forgetting a member whose
// last heartbeat was at lastHeartbeat. The ingester must have shipped blocks up to need, unless it
// registered after lastHeartbeat. The result is "" if other is no obstacle.
func (r *Ring) noWitness(other *Member, then, need int64, now time.Time) string {
	zone := zoneOf(r.cfg, other)
	switch {
	case other.LostBefore > 0 && !r.lossCleared(other):
		return fmt.Sprintf("%s in zone %s has lost a disk", other.ID, zone)
	case !r.Alive(*other, now):
		return fmt.Sprintf("%s in zone %s is away too", other.ID, zone)
	case other.Registered <= then && other.ShippedUpTo < need:
		return fmt.Sprintf("%s in zone %s has shipped what is before %s, and %s is needed",
			other.ID, zone, formatTime(other.ShippedUpTo), formatTime(need))
	default:
		return ""
	}
}

// formatTime formats Unix milliseconds as RFC 3339 for messages. A value that is not positive means
// that no time is set.
func formatTime(ms int64) string {
	if ms <= 0 {
		return "the beginning"
	}
	return time.UnixMilli(ms).UTC().Format(time.RFC3339)
}
