package ring

import (
	"cmp"
	"fmt"
	"time"

	"github.com/duramendb/duramen/tenant"
)

// Forget checks whether an unreachable member can be removed from the ring without losing
// acknowledged samples. It does not modify the ring. The result t is the tombstone that would
// remove the member. The reasons result lists why the removal is unsafe, and is empty if it is
// safe.
//
// Every acknowledged sample has a replica in another zone. The removal is therefore safe once all
// ingesters of the other zones have uploaded their samples up to the member's last heartbeat, plus
// a margin for out-of-order and future samples. These ingesters must be alive and must not have
// lost data themselves.
func (r *Ring) Forget(id string, now time.Time) (t Tombstone, reasons []string) {
	m, ok := r.Get(id)
	if !ok {
		return Tombstone{}, []string{fmt.Sprintf("member %q not found", id)}
	}

	t = Tombstone{
		ID: m.ID, Epoch: m.Epoch, Counter: m.Counter, At: now.UnixMilli(), Zone: zoneOf(r.cfg, &m),
		Floor: m.Heartbeat + m.heartbeatLag() + (r.cfg.HeartbeatTimeout + tenant.MaxFutureTolerance).Milliseconds(),

		LeasedUntil: m.LeasedUntil,
	}
	switch {
	case m.State == Left && m.LostBefore > 0:
		return t, []string{"the ingester had lost data before it left"}
	case m.State == Left:
		return t, []string{
			"the member left after uploading all samples, and its entry is kept so that queries read them " +
				"from the bucket",
		}
	case r.Alive(m, now):
		return t, []string{"the member is alive, so it cannot be removed from the ring"}
	case !m.Has(RoleIngester):
		return t, nil
	}
	return t, r.forgetBlockers(&m, now)
}

// AcceptLoss turns a tombstone for which Forget has returned reasons into that of a forced removal.
func (r *Ring) AcceptLoss(t Tombstone) Tombstone {
	t.LossAccepted = true
	t.Counter = 0 // Cover the whole epoch, including announcements that this process has not received.

	// With a factor of 1, no other zone has a replica to upload.
	if m, _ := r.Get(t.ID); cmp.Or(m.ReplicationFactor, r.RF()) > 1 && t.Zone != "" {
		t.LostBefore = max(t.Floor+1, t.At+tenant.MaxFutureTolerance.Milliseconds(), m.LostBefore)
	}
	return t
}

// ClearedTombstones returns a newer tombstone for each forced removal whose loss has ended, because the
// other zones have uploaded their replicas. The caller must merge them. Otherwise the loss would return
// whenever an ingester of another zone reports less progress, as it does while it starts.
func (r *Ring) ClearedTombstones() (cleared []Tombstone) {
	for _, t := range r.forced {
		if r.lossCleared(t.loss()) {
			next := *t
			next.At++ // All members create the same entry.
			next.Floor, next.LostBefore = t.LostBefore, 0
			cleared = append(cleared, next)
		}
	}
	return cleared
}

// loss describes the loss of a forced removal as that of an ingester that has left.
func (t *Tombstone) loss() *Member {
	return &Member{ID: t.ID, Zone: t.Zone, State: Left, LostBefore: t.LostBefore, SoftLoss: true}
}

// shippingMargin returns how far a sample's timestamp can differ from its arrival time, because
// ingesters accept out-of-order and future samples. Callers add this margin when they check whether
// all samples that arrived before a given time have been uploaded to the bucket.
func (r *Ring) shippingMargin() time.Duration {
	return max(r.cfg.OutOfOrderTimeWindow, tenant.MaxFutureTolerance)
}

// forgetBlockers returns the reasons why the unreachable ingester m cannot be safely removed from
// the ring. It returns none if all samples of m are known to be in the bucket.
func (r *Ring) forgetBlockers(m *Member, now time.Time) (reasons []string) {
	if r.Quorum() < 2 {
		return []string{
			"the replication factor is 1, so no other replica can prove that the ingester's samples are in the bucket",
		}
	}
	if m.LostBefore > 0 && !r.lossCleared(m) {
		reasons = append(reasons,
			"the ingester lost data earlier, and the other zones have not uploaded that time range yet")
	}

	if !m.HoldsData() {
		if zones := r.countLiveZones(now); zones < r.Quorum() {
			reasons = append(reasons,
				fmt.Sprintf("the ingester was still joining at its last heartbeat and may have accepted samples "+
					"since; ruling that out requires live ingesters in %d zones, but only %d zones have one",
					r.Quorum(), zones))
		}
		return reasons
	}

	zone, otherZones := zoneOf(r.cfg, m), map[string]bool{}
	need := m.Heartbeat + m.heartbeatLag() + (r.cfg.HeartbeatTimeout + r.shippingMargin()).Milliseconds()
	for i := range r.layout.ingesters {
		other := &r.layout.ingesters[i]
		name := zoneOf(r.cfg, other)
		if name == zone || !other.HoldsData() && other.LostBefore == 0 {
			continue
		}
		if reason := r.peerBlocker(other, m.Heartbeat, need, now); reason != "" {
			reasons = append(reasons, reason)
		}
		if other.Registered <= m.Heartbeat {
			otherZones[name] = true
		}
	}
	for _, t := range r.forced {
		if t.Zone != zone && !r.lossCleared(t.loss()) {
			reasons = append(reasons, fmt.Sprintf("%s in zone %s was removed before it had uploaded its samples",
				t.ID, t.Zone))
		}
	}

	if have, want := len(otherZones), r.RF()-1; have < want {
		reasons = append(reasons, fmt.Sprintf(
			"only %d other zones have ingesters that were registered at the last heartbeat, but the samples may be "+
				"in any of %d other zones", have, want))
	}
	return reasons
}

// countLiveZones returns the number of zones that have a live ingester that is not JOINING.
func (r *Ring) countLiveZones(now time.Time) int {
	zones := map[string]bool{}
	for i := range r.layout.ingesters {
		if m := &r.layout.ingesters[i]; m.State != Joining && r.Alive(*m, now) {
			zones[zoneOf(r.cfg, m)] = true
		}
	}
	return len(zones)
}

// peerBlocker returns the reason why an unreachable member cannot be removed from the ring yet, or
// "" if there is none. It checks only the "other" argument, an ingester in another zone that may
// hold replicas of the member's samples. That ingester must have uploaded its samples up to the
// time in the "need" argument.
func (r *Ring) peerBlocker(other *Member, lastHeartbeat, need int64, now time.Time) string {
	zone := zoneOf(r.cfg, other)
	switch {
	case other.LostBefore > 0 && !r.lossCleared(other):
		return fmt.Sprintf("%s in zone %s has lost data", other.ID, zone)
	case !r.Alive(*other, now):
		return fmt.Sprintf("%s in zone %s is also unreachable", other.ID, zone)
	// The ingester must have uploaded its samples up to the required time, unless it registered
	// after the unreachable member's last heartbeat.
	case other.Registered <= lastHeartbeat && other.ShippedUpTo < need:
		return fmt.Sprintf("%s in zone %s has uploaded samples up to %s, but must reach %s",
			other.ID, zone, formatTime(other.ShippedUpTo), formatTime(need))
	default:
		return ""
	}
}

// formatTime formats Unix milliseconds as RFC 3339 for messages. A value that is not positive means
// that no time is set.
func formatTime(ms int64) string {
	if ms <= 0 {
		return "the beginning of time"
	}
	return time.UnixMilli(ms).UTC().Format(time.RFC3339)
}
