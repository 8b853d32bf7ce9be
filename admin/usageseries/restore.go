package usageseries

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/tenant"
)

// restoreWindows are the periods in which restore searches for the last recorded minute. The first one
// usually needs no bucket.
var restoreWindows = [...]time.Duration{15 * time.Minute, tenant.SystemHistory}

// restore loads the history of the owned slices that have none.
func (r *Recorder) restore(ctx context.Context, minute time.Time, owned []int) error {
	ctx, cancel := context.WithTimeout(ctx, 2*readTimeout)
	defer cancel()
	lacks := func(slice int) bool { return slices.Contains(owned, slice) && r.healthOf(slice) == nil }

	for _, window := range restoreWindows {
		if !slices.ContainsFunc(owned, lacks) {
			return nil
		}
		byTime := map[int64][]int{}
		from, to := minute.Add(-window).UnixMilli(), minute.UnixMilli()
		err := r.readLast(ctx, sliceSeries, from, to, func(lset labels.Labels, at int64, _ float64) {
			if slice, err := strconv.Atoi(lset.Get("slice")); err == nil && lacks(slice) {
				byTime[at] = append(byTime[at], slice)
			}
		})
		for at, found := range byTime {
			err = errors.Join(err, r.restoreMinute(ctx, at, found))
		}
		if err != nil {
			return fmt.Errorf("restore the history of clients: %w", err)
		}
	}
	for _, slice := range owned {
		if lacks(slice) {
			r.setHealth(slice, &sliceHealth{})
		}
	}
	return nil
}

// restoreMinute loads the clients that some slices had at one time.
func (r *Recorder) restoreMinute(ctx context.Context, at int64, wanted []int) error {
	restored := map[int]*sliceHealth{}
	for _, slice := range wanted {
		restored[slice] = &sliceHealth{history: map[string][]datahealth.Client{}}
	}
	for _, name := range []string{silentSeries, continuousSeries, lagSeries} {
		err := r.readLast(ctx, name, at, at, func(lset labels.Labels, _ int64, seconds float64) {
			h := restored[tenant.SliceOf(lset.Get("tenant"))]
			if h == nil {
				return
			}
			switch c := h.client(lset); name {
			case silentSeries:
				c.SilentSeconds = int(seconds)
			case continuousSeries:
				c.ContinuousSeconds = int(seconds)
			default:
				c.LagSeconds, c.State = int(seconds), datahealth.Lagging
			}
		})
		if err != nil {
			return err
		}
	}
	for slice, h := range restored {
		r.setHealth(slice, h)
	}
	return nil
}

// client finds or adds the client of a series while h is being restored.
func (h *sliceHealth) client(lset labels.Labels) *datahealth.Client {
	lset = lset.Copy()
	id, credential, cluster := lset.Get("tenant"), lset.Get("credential"), lset.Get("client_cluster")
	i := slices.IndexFunc(h.history[id], func(c datahealth.Client) bool {
		return c.Credential == credential && c.Cluster == cluster
	})
	if i < 0 {
		i = len(h.history[id])
		h.history[id] = append(h.history[id], datahealth.Client{Credential: credential, Cluster: cluster})
	}
	return &h.history[id][i]
}

// readLast visits the last sample in [from, to] of each usage series with a name, unless it is a stale marker.
func (r *Recorder) readLast(
	ctx context.Context, name string, from, to int64, visit func(_ labels.Labels, at int64, v float64),
) (err error) {
	q, err := r.src.Stored.Querier(from, to)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, q.Close()) }()

	set := q.Select(ctx, false, &storage.SelectHints{Start: from, End: to},
		labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, tenant.UsagePrefix+name))
	var it chunkenc.Iterator
	for set.Next() {
		at, v := from-1, 0.0
		for it = set.At().Iterator(it); it.Next() == chunkenc.ValFloat && it.AtT() <= to; {
			at, v = it.At()
		}
		if err := it.Err(); err != nil {
			return err
		}
		if at >= from && !value.IsStaleNaN(v) {
			visit(set.At().Labels(), at, v)
		}
	}
	if warnings := set.Warnings().AsErrors(); len(warnings) > 0 {
		r.log.Warn("history of clients may be incomplete", "warning", warnings[0])
	}
	return set.Err()
}
