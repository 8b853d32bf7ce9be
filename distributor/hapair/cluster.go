package hapair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const claimMethod memberrpc.Method[claim, vote] = "ha-claim"

// sweepTicks is the number of seconds between two calls of Voter.sweep.
const sweepTicks = 30

// NewTracker returns a Tracker that reaches the voters through members.
func NewTracker(
	members *memberrpc.Node, limits tenant.LimitsSource, accounts *memaccount.Accounts, reg prometheus.Registerer,
) *Tracker {
	return newTracker(ringElectorate{members}, limits, accounts, reg)
}

// ringElectorate finds the voters in the ring. A single node is its own voter.
type ringElectorate struct{ members *memberrpc.Node }

func (e ringElectorate) voters() (_ []ring.Member, quorum int) {
	if r := e.members.Ring(); r != nil {
		return r.Voters(), r.Quorum()
	}
	return []ring.Member{{ID: e.members.Self()}}, 1
}

func (e ringElectorate) send(ctx context.Context, voter ring.Member, c claim) (vote, error) {
	return claimMethod.Call(ctx, e.members, voter, c)
}

// validate checks a claim from another member.
func (c claim) validate() error {
	if c.Cluster == "" || c.Replica == "" || max(len(c.Cluster), len(c.Replica)) > MaxNameBytes {
		return fmt.Errorf("cluster and replica names must have 1 to %d bytes", MaxNameBytes)
	}
	isInvalid := func(r run) bool { return r.From > r.To || r != run{clampTime(r.From), clampTime(r.To)} }
	if len(c.Runs) > maxRuns || slices.ContainsFunc(c.Runs, isInvalid) {
		return errors.New("the claim has invalid time ranges")
	}
	return tenant.ValidateID(c.Tenant)
}

// NewVoterService returns the service that runs an ingester's Voter, and registers its RPC handlers
// with members. The voter keeps its state in dir. node is nil on a single node. isDeleting reports
// whether a tenant is marked for deletion.
//
// The service must be running before members serves requests.
func NewVoterService(
	dir string, members *memberrpc.Node, node *gossip.Node, isDeleting func(tenantID string) bool,
	limits tenant.LimitsSource, accounts *memaccount.Accounts, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) *service.Service {
	v := newVoter(ringHost{node, isDeleting}, dirStore{dir, log}, limits, now, log, reg)
	v.accounts = accounts
	claimMethod.Handle(members, func(_ context.Context, c claim) (vote, error) {
		if err := c.validate(); err != nil {
			return vote{}, err
		}
		return v.claim(c)
	})
	statusMethod.Handle(members, func(_ context.Context, tenantID string) ([]Pair, error) {
		return v.status(tenantID), nil
	})
	return service.NewService("ha voter", service.Phases{
		Starting: func(context.Context) error { return v.load() },
		Running:  v.run,
	})
}

// run does the periodic work of the voter until ctx ends.
func (v *Voter) run(ctx context.Context) error {
	n := 0
	for range service.Ticks(ctx, service.Schedule{Interval: time.Second, AtStart: true}) {
		err := v.keepSeat()
		// A failed renewal is repeated every second, so it is logged only together with a sweep.
		if n%sweepTicks == 0 {
			if err = errors.Join(err, v.sweep()); err != nil {
				v.log.Error("saving HA leases failed", "err", err)
			}
		}
		n++
	}
	return ctx.Err()
}

// ringHost is the voterHost of a real ingester.
type ringHost struct {
	node     *gossip.Node // nil on a single node
	deleting func(tenantID string) bool
}

func (h ringHost) seat() seat {
	if h.node == nil {
		return seat{voting: true}
	}
	return seatIn(h.node.Ring(), h.node.Self())
}

func (h ringHost) announce(reserved int64) {
	if h.node != nil {
		h.node.Update(func(m *ring.Member) { m.LeasedUntil = max(m.LeasedUntil, reserved) })
	}
}

func (h ringHost) isDeleting(tenantID string) bool { return h.deleting(tenantID) }

// seatIn returns the seat of the ingester self in the ring r.
func seatIn(r *ring.Ring, self ring.Member) seat {
	voters := r.Voters()
	isVoter := func(id string) bool {
		return slices.ContainsFunc(voters, func(m ring.Member) bool { return m.ID == id })
	}

	// A joining ingester may still have the ring from before its restart.
	s := seat{voting: self.State != ring.Joining && isVoter(self.ID), own: self.LeasedUntil}
	members := r.All()
	for i := range members {
		if until := members[i].LeasedUntil; until != 0 {
			s.inUse = true
			if !isVoter(members[i].ID) {
				s.former = max(s.former, until)
			}
		}
	}
	return s
}
