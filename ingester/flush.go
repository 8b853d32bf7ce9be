package ingester

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// flusher is the part of an Ingester that moves samples to the bucket on request, and reports which samples are
// not there yet. It can stop pushes, so that the ingester can be drained.
type flusher struct {
	tenants   *tenantSet
	shipQueue *shipQueue
	limits    tenant.LimitsSource
	now       func() time.Time

	readOnly atomic.Bool
	pushing  atomic.Int64 // number of running pushes
}

// FlushResult describes the flush of one tenant.
type FlushResult struct {
	Tenant string `json:"tenant"`
	// FlushedUpToMs is the timestamp up to which all previously accepted samples are in blocks, in
	// milliseconds since the Unix epoch. Samples slightly in the future stay in the head. It is 0
	// if the tenant never had a sample.
	FlushedUpToMs int64 `json:"flushed_up_to_ms"`
	// Blocks lists the blocks that the flush created.
	Blocks []ulid.ULID `json:"blocks"`
}

// Flush compacts a tenant's head into blocks, up to the current time, and uploads them. If the wait
// argument is true, Flush returns after these and all earlier blocks are in the bucket and in the
// tenant's manifest. Otherwise the upload runs in the background. It is safe to retry Flush.
//
// It returns an errkind.NotFound error for an unknown tenant, and an errkind.Unavailable error if
// the upload fails.
func (f *flusher) Flush(ctx context.Context, tenantID string, wait bool) (FlushResult, error) {
	return f.flush(ctx, tenantID, wait, nil)
}

// flushEach flushes one tenant at a time, but continues with the next tenant while a flush waits for
// reads. It returns a result and an error for each ID.
func (f *flusher) flushEach(ctx context.Context, ids []string, wait bool) ([]FlushResult, []error) {
	results, errs := make([]FlushResult, len(ids)), make([]error, len(ids))
	pool := make(chan struct{}, 1)
	var flushes sync.WaitGroup
	for n, id := range ids {
		slot := &compactionSlot{pool: pool}
		if errs[n] = ctx.Err(); errs[n] == nil {
			errs[n] = slot.acquire(ctx)
		}
		if errs[n] == nil {
			flushes.Go(func() {
				defer slot.release()
				results[n], errs[n] = f.flush(ctx, id, wait, slot)
			})
		}
	}
	flushes.Wait()
	return results, errs
}

func (f *flusher) flush(ctx context.Context, tenantID string, wait bool, slot *compactionSlot) (FlushResult, error) {
	res := FlushResult{Tenant: tenantID, Blocks: []ulid.ULID{}}
	if err := f.tenants.checkServing(); err != nil {
		return res, err
	}

	t := f.tenants.get(tenantID)
	if t == nil {
		return res, errkind.New(errkind.NotFound, "tenant %q has no data on this ingester", tenantID)
	}
	inst, err := t.acquireInTurn(ctx)
	if err != nil {
		return res, err
	}
	defer inst.release()
	defer inst.appender.recordFlush()

	upTo := inst.appender.flushEnd(f.now())
	created, err := inst.compactor.compactInSlot(ctx, upTo, slot)
	res.Blocks = append(res.Blocks, created...) // Appending keeps the slice non-nil, so that JSON shows [].
	if err != nil {
		return res, fmt.Errorf("flush tenant %s: %w", tenantID, err)
	}
	if upTo != math.MinInt64 {
		res.FlushedUpToMs = upTo
	}

	if !wait {
		f.shipQueue.add(inst.tenant)
		return res, nil
	}

	flushed := slices.Clone(inst.db.Blocks())
	err = inst.uploader.ship(ctx) // An upload in the background loop would be missing from the request's trace.
	// A concurrent compaction can create more blocks. Their samples are not part of this flush.
	pending := slices.DeleteFunc(inst.blocks.Unshipped(inst.db.Blocks()),
		func(b *tsdb.Block) bool { return !slices.Contains(flushed, b) })
	if n := len(pending); err == nil && n > 0 {
		err = fmt.Errorf("flush incomplete: %d local blocks are not uploaded to the bucket yet", n)
	}
	if err != nil {
		return res, errkind.Wrap(errkind.Unavailable, fmt.Errorf("flush tenant %s: %w", tenantID, err))
	}
	return res, nil
}

// FlushHandler returns the handler for POST /ingester/flush. It flushes the tenant named by the
// "tenant" parameter, or all tenants by default. With wait=true, the handler responds only after the
// blocks are uploaded and added to the tenant's manifest.
//
// The response is {"results": [FlushResult, ...]}. If a flush of all tenants fails for some of
// them, the "errors" field holds the error for each, and the HTTP status is the highest status of
// these errors.
func (f *flusher) FlushHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, text := r.FormValue("tenant"), cmp.Or(r.FormValue("wait"), "false")
		wait, err := strconv.ParseBool(text)
		if err != nil {
			errkind.WriteError(w, errkind.New(errkind.Invalid, "parameter wait is %q, must be true or false", text))
			return
		}
		if err := f.tenants.checkServing(); err != nil {
			errkind.WriteError(w, err)
			return
		}

		ids := []string{tenantID}
		if tenantID == "" {
			ids = nil
			for _, t := range f.tenants.all() {
				// All other tenants are completely in the bucket.
				if t.currentState() != tenantClosed || t.shippedUpTo.Load() != everythingShipped {
					ids = append(ids, t.id)
				}
			}
			slices.Sort(ids)
		}

		status, resp := http.StatusOK, flushResponse{Results: []FlushResult{}, Errors: map[string]string{}}
		results, errs := f.flushEach(r.Context(), ids, wait)
		for n, id := range ids {
			res, err := results[n], errs[n]
			switch {
			case err == nil:
				resp.Results = append(resp.Results, res)
			case tenantID != "":
				errkind.WriteError(w, err)
				return
			default:
				status = max(status, errkind.Of(err).HTTPStatus())
				resp.Errors[id] = err.Error()
			}
		}
		errkind.WriteJSON(w, status, resp)
	})
}

type flushResponse struct {
	Results []FlushResult     `json:"results"`
	Errors  map[string]string `json:"errors,omitempty"`
}
