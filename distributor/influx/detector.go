package influx

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

const (
	// rotateInterval is the minimum time for which a series stays in the history.
	rotateInterval = time.Hour
	// warnWindow is how long the health check warns. It is long enough to fire an alert.
	warnWindow = 10 * time.Minute
	// Every compareInterval, a distributor fetches up to sampleSize series from one other distributor.
	// The cost therefore depends neither on the ingestion rate nor on the size of the cluster.
	compareInterval = 5 * time.Second
	sampleSize      = 2048
)

// sampleMethod returns origins by tenant and series. A change of either hash needs a new method name.
const sampleMethod memberrpc.Method[map[string]map[uint64]uint64] = "influx origins"

// Detector reports collisions across requests and distributors. It never prevents a write, because a
// renamed source looks like a collision. It is safe for concurrent use. See
// docs/decisions/0080-influx-collisions-and-foreign-parameters.md.
type Detector struct {
	members    *memberrpc.Node
	accounts   *memaccount.Accounts
	log        *slog.Logger
	collisions prometheus.Counter

	mu      sync.Mutex
	tenants map[string]*tenantState
}

type tenantState struct {
	history

	collidedAt atomic.Int64 // Unix time in seconds
	// The minutes of the last log lines. Only a write can log the metric name, so it has its own limit.
	writeLogged, peerLogged atomic.Int32
}

// NewDetector returns a Detector, and registers its RPC handler with members.
func NewDetector(
	members *memberrpc.Node, accounts *memaccount.Accounts, log *slog.Logger, reg prometheus.Registerer,
) *Detector {
	d := &Detector{members: members, accounts: accounts, log: log, tenants: map[string]*tenantState{}}
	d.collisions = promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_distributor_influx_collisions_total",
		Help: "Total number of times that a series was found to receive different Influx names or databases.",
	})
	memberrpc.Handle(members, sampleMethod, d.sample)
	return d
}

// Run expires the history and compares it with other distributors, until ctx is canceled.
func (d *Detector) Run(ctx context.Context) error {
	rotate, compare := time.Tick(rotateInterval), time.Tick(compareInterval)
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-compare:
			d.compareWithPeer(ctx)
		case <-rotate:
			for id, t := range d.snapshot() {
				if t.rotate() {
					d.mu.Lock()
					delete(d.tenants, id)
					d.mu.Unlock()
				}
			}
		}
	}
}

// Check is the health check that warns after a collision. It does not name the tenants, because every
// tenant can see the result.
func (d *Detector) Check() error {
	affected := 0
	for _, t := range d.snapshot() {
		if time.Since(time.Unix(t.collidedAt.Load(), 0)) < warnWindow {
			affected++
		}
	}
	if affected == 0 {
		return nil
	}
	return health.AsWarning(fmt.Errorf("different Influx names or databases are stored as one series (affected "+
		"tenants: %d); search the log for \"influx streams collide\", and rename the source, or set the limit "+
		"influx_utf8_names or influx_db_label", affected))
}

// observe records a stored request, and adds the lost points to its result.
func (d *Detector) observe(tenantID string, c *converter, result *distributor.WriteResult) {
	t := d.state(tenantID)
	merged, lost := t.record(c.r.Buf, c.points, time.Now())
	if merged.count > 0 && d.report(t, merged.count, &t.writeLogged) {
		d.log.Warn("influx streams collide", "tenant", tenantID,
			"metric", fmt.Sprintf("%.200s", merged.example.name(c.r.Buf)))
	}

	// Ingesters accept an equal value as a retry. They reject other values, which must not count twice.
	if lost.count > 0 && !slices.ContainsFunc(result.Rejected, distributor.Rejection.Superseded) {
		result.Rejected = append(result.Rejected, distributor.Rejection{
			Reason: ingesterapi.ReasonDuplicate, Samples: min(lost.count, result.Stored.Floats), Series: -1,
			Example: fmt.Sprintf(collision, lost.example.name(c.r.Buf)),
		})
	}
}

// report records n collisions. It returns true if the caller must log them.
func (d *Detector) report(t *tenantState, n int, logged *atomic.Int32) bool {
	now := time.Now()
	d.collisions.Add(float64(n))
	t.collidedAt.Store(now.Unix())
	return logged.Swap(unixMinute(now)) != unixMinute(now)
}

func (d *Detector) compareWithPeer(ctx context.Context) {
	r, tenants := d.members.Ring(), d.snapshot()
	if r == nil || len(tenants) == 0 {
		return
	}
	peers := slices.DeleteFunc(slices.Clone(r.Members(ring.RoleDistributor)),
		func(m ring.Member) bool { return m.ID == d.members.Self() })
	if len(peers) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, compareInterval)
	defer cancel()
	peer := peers[rand.IntN(len(peers))]
	sample, err := memberrpc.Call(ctx, d.members, peer, sampleMethod, nil)
	if err != nil { // An older release lacks the method. The health check "peers" reports unreachable members.
		d.log.Debug("failed to compare influx series with another distributor", "peer", peer.ID, "err", err)
		return
	}
	for id, t := range tenants {
		if n := t.compare(sample[id], time.Now()); n > 0 && d.report(t, n, &t.peerLogged) {
			d.log.Warn("influx streams collide", "tenant", id, "peer", peer.ID)
		}
	}
}

// sample serves sampleMethod. Each tenant gets an equal share.
func (d *Detector) sample(context.Context, url.Values) (map[string]map[uint64]uint64, error) {
	tenants, sample := d.snapshot(), map[string]map[uint64]uint64{}
	for id, t := range tenants {
		if sample[id] = t.sample(max(1, sampleSize/len(tenants)), time.Now()); len(sample) == sampleSize {
			break
		}
	}
	return sample, nil
}

func (d *Detector) state(tenantID string) *tenantState {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.tenants[tenantID] == nil {
		d.tenants[tenantID] = &tenantState{history: history{charge: d.accounts.NewCharge(tenantID, memaccount.Influx)}}
	}
	return d.tenants[tenantID]
}

func (d *Detector) snapshot() map[string]*tenantState {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.tenants)
}
