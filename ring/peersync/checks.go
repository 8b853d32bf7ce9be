package peersync

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ring"
)

// CheckPeers is a health check that returns a warning if this instance cannot reach some ring
// members.
func (s *Syncer) CheckPeers() error {
	var errs []error
	snapshot := s.node.Ring()
	for _, m := range s.node.Ring().Recipients() {
		if reason := s.unreachable(snapshot, m); reason != "" {
			errs = append(errs, fmt.Errorf("ring member %s (%s, %s) %s", m.ID, m.Address, m.State, reason))
		}
	}
	return health.AsWarning(errors.Join(errs...))
}

// CheckZones is a health check that returns a warning if queries cannot use some zones. A query
// needs all ingesters of a zone, so one unreachable ingester makes its zone unavailable.
func (s *Syncer) CheckZones() error {
	snapshot := s.node.Ring()
	var down []string
	known := 0
	for _, z := range snapshot.ReadZones() {
		if len(z.Members) > 0 {
			known++
		}
		if slices.ContainsFunc(z.Members, func(m ring.Member) bool { return s.unreachable(snapshot, m) != "" }) {
			down = append(down, z.Name)
		}
	}

	switch {
	case len(down) > 0:
		return health.AsWarning(fmt.Errorf("ingesters are unreachable in zone %s", strings.Join(down, ", zone ")))
	case known < snapshot.RF(): // A lost zone is still missing after its ingesters were removed from the ring.
		return health.AsWarning(fmt.Errorf(
			"only %d of %d zones have ingesters, so samples have fewer replicas than configured", known, snapshot.RF()))
	default:
		return nil
	}
}

// unreachable returns the reason why this process cannot reach the ring member m, or "" if there is
// no problem. Connection failures are ignored while m is starting, because it does not accept
// connections yet.
func (s *Syncer) unreachable(snapshot *ring.Ring, m ring.Member) string {
	now := time.Now()
	switch {
	case m.Seen == 0:
		return "is in the membership record, but its process is unknown"
	case m.ID == s.self:
		return ""
	case !snapshot.Alive(m, now):
		return fmt.Sprintf("has sent no heartbeat for %s", now.Sub(time.UnixMilli(m.Seen)).Round(time.Second))
	case m.State != ring.Joining && s.conns.Failing(m.Address):
		return "cannot be reached"
	default:
		return ""
	}
}
