package metricusage

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// flushInterval is the time for which other queriers do not see a use, and a crash loses it.
	flushInterval = time.Minute
	// flushConcurrency is the number of tenants that are saved at once. With 200 ms per tenant, the
	// flush after midnight takes about 2 minutes for 10,000 tenants.
	flushConcurrency = 16
	// saveTimeout limits the requests for one tenant.
	saveTimeout = 30 * time.Second
	// shutdownTimeout limits how long an unavailable bucket delays the shutdown.
	shutdownTimeout = 2 * time.Second
)

// errNoTenant means that a tenant has no data or is being deleted.
var errNoTenant = errors.New("tenant does not exist")

// Service returns the service that saves new uses periodically and at shutdown. It must stop after
// the components that run queries.
func (r *Recorder) Service() *service.Service {
	return service.NewService("metric usage", service.Phases{
		Running: func(ctx context.Context) error {
			for range service.Ticks(ctx, service.Schedule{Interval: flushInterval, Wake: r.flushEarly}) {
				if err := r.Flush(ctx); err != nil && ctx.Err() == nil {
					r.log.Warn("saving metric usage failed, will retry", "err", err)
				}
			}
			return nil
		},
		Stopping: func(error) error {
			ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
			defer cancel()
			if err := r.Flush(ctx); err != nil {
				r.log.Warn("saving metric usage failed, recently queried metrics may appear as unused", "err", err)
			}
			return nil
		},
	})
}

// Check is a health check that warns if the last flush failed.
func (r *Recorder) Check() error {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.flushErr == nil {
		return nil
	}
	// The cause is only logged, because it names a tenant.
	return health.AsWarning(errors.New("the queried metrics cannot be saved in the bucket, so they may appear " +
		"as unused; the log has the cause"))
}

// Flush saves the pending uses of all tenants. It sends no request for a tenant without new uses. The
// uses that it cannot save stay pending.
func (r *Recorder) Flush(ctx context.Context) error {
	var (
		group  errgroup.Group
		failed atomic.Int64
	)
	group.SetLimit(flushConcurrency)
	for _, id := range r.beginFlush() {
		group.Go(func() error {
			pending := r.copyPending(id)
			switch err := r.save(ctx, id, pending); {
			case err == nil:
				r.removePending(id, pending)
			case errors.Is(err, errNoTenant), errors.Is(err, objectset.ErrTenantDeleted):
				r.forget(id)
			default:
				failed.Add(1)
				return fmt.Errorf("tenant %s: %w", id, err)
			}
			return nil
		})
	}

	err := group.Wait()
	if err != nil {
		r.failures.Add(float64(failed.Load()))
		err = fmt.Errorf("%d tenants failed, such as %w", failed.Load(), err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flushErr = err
	return err
}

// beginFlush returns the tenants with a pending history. It frees the other tenants unless they were
// queried today.
func (r *Recorder) beginFlush() (tenants []string) {
	today := dayOf(r.now())
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, state := range r.tenants {
		if state.pending != nil {
			tenants = append(tenants, id)
		} else if state.day != today {
			r.seen -= len(state.seen)
			delete(r.tenants, id)
		}
	}
	return tenants
}

// save merges a pending history into the bucket. It writes nothing if the bucket already has the uses.
func (r *Recorder) save(ctx context.Context, tenantID string, pending *history) error {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	s, err := r.read(ctx, tenantID, r.objects.Read)
	if err != nil {
		return err
	}
	if changed := s.merge(pending); !changed && !s.HasCorrupt {
		return nil
	}

	deletedAt, err := r.objects.LastDeletion(ctx, tenantID)
	if err == nil && tenantID != allTenants {
		err = r.checkHasData(ctx, tenantID, deletedAt)
	}
	if err != nil {
		return err
	}
	return r.objects.Replace(ctx, tenantID, s.Listing, encode(s.trimmed()), deletedAt)
}

// checkHasData returns errNoTenant unless the tenant has blocks or active series, because any client can
// query an invented tenant. deletedAt is the result of LastDeletion.
func (r *Recorder) checkHasData(ctx context.Context, tenantID string, deletedAt int64) error {
	m, err := r.manifests.Refresh(ctx, tenantID)
	if err != nil {
		return err
	}
	predatesDeletion := deletedAt != 0 && (m.TenantDeletion == nil || m.TenantDeletion.FinishedAt < deletedAt)
	if len(m.Blocks) > 0 && !predatesDeletion {
		return nil
	}

	stats, err := r.ingesters.UserStats(ctx, tenantID)
	if errkind.Of(err) == errkind.Gone || err == nil && stats.Series == 0 {
		return errNoTenant
	}
	return err
}

// removePending removes the saved uses from the pending history of a tenant. It keeps the uses that
// were recorded during the save.
func (r *Recorder) removePending(tenantID string, saved *history) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state := r.tenants[tenantID]
	if state == nil || state.pending == nil {
		return
	}

	h := state.pending
	r.pendingBytes -= h.bytes
	for t, u := range saved.uses {
		if h.uses[t] == u {
			h.remove(t)
		}
	}
	r.pendingBytes += h.bytes
	if len(h.uses) == 0 && h.overflow == saved.overflow {
		state.pending = nil
	}
}

// forget frees all memory of a tenant.
func (r *Recorder) forget(tenantID string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if state := r.tenants[tenantID]; state != nil {
		r.seen -= len(state.seen)
		if state.pending != nil {
			r.pendingBytes -= state.pending.bytes
		}
		delete(r.tenants, tenantID)
	}
}
