package ingester

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/tenant"
)

// shareMaxAge is how long the result of equalShare is reused. Computing it visits all tenants.
const shareMaxAge = time.Second

// newSeriesBytes is the approximate memory of a new series without its labels.
const newSeriesBytes = 1 << 10

// errMemoryPressure defers the samples of a new series.
var errMemoryPressure = errors.New("the ingester is near its memory limit and rejects new series")

// seriesGate rejects new series while the process is near its memory limit.
type seriesGate struct {
	tsdb.SeriesLifecycleCallback

	push *pusher // nil during the WAL replay, which must create all series
}

// PreCreation implements tsdb.SeriesLifecycleCallback. The tenant's limits come first, so that a client
// does not retry a series that they would discard.
func (g *seriesGate) PreCreation(series labels.Labels) error {
	p := g.push
	if err := g.SeriesLifecycleCallback.PreCreation(series); err != nil || p == nil {
		return err
	}
	// Decide once per push. If a later sample of a deferred series were stored, the retry of the
	// earlier sample would be out of order.
	if !p.pressureChecked {
		p.pressureChecked, p.pressureErr = true, p.appender.checkPressure()
	}
	if allocated := p.appender.tenant.ing.opts.Allocated; allocated != nil && p.pressureErr == nil {
		allocated(newSeriesBytes + 2*int64(series.ByteSize())) // The series cache has another copy of the labels.
	}
	return p.pressureErr
}

// checkPressure returns errMemoryPressure if the tenant must not create series now. The system tenant
// is exempt, because the alert about the pressure needs new series.
func (a *appender) checkPressure() error {
	ing := a.tenant.ing
	if ing.opts.Pressure == nil || a.tenant.id == tenant.System {
		return nil
	}
	pressure := ing.opts.Pressure()
	if pressure == memory.NoPressure || pressure == memory.HighPressure && a.limiter.Bytes() < ing.equalShare() {
		return nil
	}
	return errMemoryPressure
}

// cachedShare holds a result of equalShare, and its time in milliseconds since the Unix epoch.
type cachedShare struct{ bytes, at atomic.Int64 }

// equalShare returns the mean series memory of the tenants that have series, in bytes. It is at least 1.
func (i *Ingester) equalShare() int64 {
	now := i.now()
	if now.Sub(time.UnixMilli(i.share.at.Load())).Abs() >= shareMaxAge {
		var total, tenants int64
		for inst := range i.tenants.openInstances() {
			if bytes := inst.appender.limiter.Bytes(); bytes > 0 && inst.tenant.id != tenant.System {
				total += bytes
				tenants++
			}
		}
		i.share.bytes.Store(max(total/max(tenants, 1), 1))
		i.share.at.Store(now.UnixMilli())
	}
	return i.share.bytes.Load()
}

func isDeferred(r ingesterapi.Rejection) bool { return r.Reason == ingesterapi.ReasonDeferred }

// recordDeferred counts the deferred samples of a push, and logs them at most once per minute.
func (t *tenantDB) recordDeferred(r *ingesterapi.PushResult) {
	samples, cause := 0, ""
	for i := range r.Rejected {
		if f := &r.Rejected[i]; f.Reason == ingesterapi.ReasonDeferred {
			samples, cause = samples+len(f.Samples), f.Detail
		}
	}
	if samples == 0 {
		return
	}
	t.ing.metrics.deferred.Add(float64(samples))
	t.deferredLog.Do(func() {
		t.ing.log.Warn("samples deferred for lack of memory", "tenant", t.id, "samples", samples, "err", cause)
	})
}
