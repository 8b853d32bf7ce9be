// Package peermanifest passes the summaries of manifests between members during a bucket outage.
//
// A query of recent samples needs the deletions and lost ranges of its tenant, and has a warning without them.
// A member that starts, or that lacks a manifest, therefore fetches the summaries of all tenants from the other
// members. It passes them on when those restart. Package manifest defines summaries.
package peermanifest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

const (
	summariesMethod memberrpc.Method[memberrpc.None, response] = "manifest-summaries"
	// refreshMethod makes the recipient read the manifest of a tenant.
	refreshMethod memberrpc.Method[string, memberrpc.None] = "refresh-manifest"
)

const (
	// bucketWait and callTimeout are how long the bucket and one member may take to respond.
	bucketWait, callTimeout = time.Second, 2 * time.Second
	// fetchInterval limits one round of calls, and is the time between two rounds.
	fetchInterval = 5 * time.Second
	// repeatAfter is the minimum time between two successful calls to one member.
	repeatAfter = 10 * time.Minute
	// concurrency is the number of members that are called at once.
	concurrency = 8
)

// Manifests extends a manifest.Owner for a cluster member. It is safe for concurrent use.
type Manifests struct {
	*manifest.Owner

	members     *memberrpc.Node
	checkBucket func(context.Context) error
	log         *slog.Logger
	failures    prometheus.Counter

	lacking chan struct{} // signals that a manifest is missing

	// Only the service uses these fields.
	bucketDown bool
	responded  map[string]time.Time // by instance ID
}

// New returns a Manifests, and registers its handlers with members. checkBucket fails during an outage.
func New(
	owner *manifest.Owner, members *memberrpc.Node, checkBucket func(context.Context) error, log *slog.Logger,
	reg prometheus.Registerer,
) *Manifests {
	summariesMethod.Handle(members, func(ctx context.Context, _ memberrpc.None) (response, error) {
		return summarize(ctx, owner)
	})
	refreshMethod.Handle(members, func(ctx context.Context, tenantID string) (memberrpc.None, error) {
		_, err := owner.Refresh(ctx, tenantID)
		return memberrpc.None{}, err
	})
	return &Manifests{
		Owner: owner, members: members, checkBucket: checkBucket, log: log,
		lacking: make(chan struct{}, 1), responded: map[string]time.Time{},
		failures: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_manifest_peer_fetch_failures_total",
			Help: "Total number of failed requests for the manifests of another member during a bucket outage. " +
				"Queries of recent samples have a warning until a member provides the manifest of their tenant.",
		}),
	}
}

// Refresh calls manifest.Owner.Refresh. If that leaves the tenant without a summary, it wakes the service.
func (p *Manifests) Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	m, err := p.Owner.Refresh(ctx, tenantID)
	if err != nil && p.Summary(tenantID) == nil {
		select {
		case p.lacking <- struct{}{}:
		default:
		}
	}
	return m, err
}

// Delete calls manifest.Owner.Delete, and passes the new version to other members.
func (p *Manifests) Delete(ctx context.Context, tenantID string, d manifest.Deletion) (manifest.Deletion, error) {
	d, err := p.Owner.Delete(ctx, tenantID, d)
	if err == nil {
		p.share(ctx, tenantID)
	}
	return d, err
}

// CancelDeletion is like Delete for manifest.Owner.CancelDeletion.
func (p *Manifests) CancelDeletion(ctx context.Context, tenantID string, id uint64) error {
	err := p.Owner.CancelDeletion(ctx, tenantID, id)
	if err == nil {
		p.share(ctx, tenantID)
	}
	return err
}

// share makes one ingester of each zone read the manifest, in case this process exits before it has gossiped.
func (p *Manifests) share(ctx context.Context, tenantID string) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, zones := p.members.Ring(), map[string]bool{}
	var calls errgroup.Group
	for _, d := range r.Record().Disks {
		if r.Running(d) && !zones[d.Zone] {
			zones[d.Zone] = true
			calls.Go(func() error {
				_, err := refreshMethod.Call(ctx, p.members, r.MemberOf(d), tenantID)
				return err
			})
		}
	}
	if err := calls.Wait(); err != nil { // The change is in the bucket, so the request must not fail.
		p.log.WarnContext(ctx, "passing a series deletion to an ingester failed", "tenant", tenantID, "err", err)
	}
}

// Service returns the service that fetches summaries. It must start after the member has joined the ring.
func (p *Manifests) Service() *service.Service {
	return service.NewService("peer manifests", service.Phases{Starting: p.fetchAll, Running: p.run})
}

func (p *Manifests) run(ctx context.Context) (err error) {
	for err == nil {
		if !p.bucketDown || len(p.lacking) > 0 {
			select {
			case <-p.lacking:
			case <-ctx.Done():
				return ctx.Err()
			}
			maps.DeleteFunc(p.responded, func(_ string, at time.Time) bool { return time.Since(at) >= repeatAfter })
		}
		err = cmp.Or(p.fetchAll(ctx), service.Wait(ctx, fetchInterval))
	}
	return err
}

// fetchAll calls the members that have not responded, unless the bucket is available. It fails only if ctx is done.
func (p *Manifests) fetchAll(ctx context.Context) error {
	check, cancel := context.WithTimeout(ctx, bucketWait)
	defer cancel()
	reason := p.checkBucket(check)
	p.bucketDown = reason != nil

	r := p.members.Ring()
	awaited := slices.DeleteFunc(r.Recipients(ring.RoleIngester, ring.RoleQuerier, ring.RoleRuler, ring.RoleCompactor),
		func(m ring.Member) bool {
			return !p.responded[m.ID].IsZero() || m.ID == p.members.Self() || !r.Alive(m, time.Now())
		})
	if !p.bucketDown || len(awaited) == 0 || ctx.Err() != nil {
		return ctx.Err()
	}

	limited, cancel := context.WithTimeout(ctx, fetchInterval)
	defer cancel()
	errs := make([]error, len(awaited))
	var calls errgroup.Group
	calls.SetLimit(concurrency)
	for _, i := range rand.Perm(len(awaited)) {
		calls.Go(func() error {
			errs[i] = p.fetch(limited, awaited[i])
			return errs[i]
		})
	}
	err := calls.Wait()
	for i, m := range awaited {
		if errs[i] == nil {
			p.responded[m.ID] = time.Now()
		} else {
			p.failures.Inc()
		}
	}
	p.log.Warn("bucket unavailable, using the manifests of other members for recent queries",
		"reason", reason, "tenants", len(p.CachedTenants()), "err", err)
	return ctx.Err()
}

func (p *Manifests) fetch(ctx context.Context, m ring.Member) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	entries, err := summariesMethod.Call(ctx, p.members, m, memberrpc.None{})
	if err != nil {
		return fmt.Errorf("member %s: %w", m.ID, err)
	}
	return entries.offerTo(p.Owner)
}
