package hapair

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

const claimMethod memberrpc.Method[vote] = "ha-claim"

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
	runs, err := json.Marshal(c.Runs)
	if err != nil {
		return vote{}, err
	}
	return memberrpc.Call(ctx, e.members, voter, claimMethod, url.Values{
		"tenant": {c.Tenant}, "cluster": {c.Cluster}, "replica": {c.Replica},
		"runs": {string(runs)}, "elected": {strconv.FormatBool(c.Elected)},
	})
}

func parseClaim(params url.Values) (c claim, err error) {
	c.Tenant, c.Cluster, c.Replica = params.Get("tenant"), params.Get("cluster"), params.Get("replica")
	c.Elected = params.Get("elected") == "true"
	if c.Cluster == "" || c.Replica == "" || max(len(c.Cluster), len(c.Replica)) > MaxNameBytes {
		return c, fmt.Errorf("cluster and replica names must have 1 to %d bytes", MaxNameBytes)
	}
	// The voter keeps the names, which must not keep the whole request in memory.
	c.Cluster, c.Replica = strings.Clone(c.Cluster), strings.Clone(c.Replica)
	err = json.Unmarshal([]byte(params.Get("runs")), &c.Runs)
	isInvalid := func(r run) bool { return r.From > r.To || r != run{clampTime(r.From), clampTime(r.To)} }
	if len(c.Runs) > maxRuns || slices.ContainsFunc(c.Runs, isInvalid) {
		err = errors.New("the claim has invalid time ranges")
	}
	return c, errors.Join(err, tenant.ValidateID(c.Tenant))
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
	memberrpc.Handle(members, claimMethod, func(_ context.Context, params url.Values) (vote, error) {
		c, err := parseClaim(params)
		if err != nil {
			return vote{}, err
		}
		return v.claim(c)
	})
	memberrpc.Handle(members, statusMethod, func(_ context.Context, params url.Values) ([]Pair, error) {
		return v.status(params.Get("tenant")), nil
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
