package serieslimit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/ring/locallimits"
)

// In a cluster, a head can exceed its share of a limit although the tenant is below that limit.
// Series stay in the head for hours after a larger shard has moved them to other ingesters.
// Distributors can also apply a smaller shard before this ingester does.
//
// Only owned series therefore count toward the share. A series is owned if this ingester's view of
// the ring places it here. The owned series are a random sample of the tenant's series with a known
// fraction, regardless of how distributors route. They are counted only after the whole head has
// reached the share, so other tenants have no additional cost.

const (
	// allMetrics stands for the whole tenant in place of a metric name.
	allMetrics = ""
	// recountDelay is the lifetime of a count that was taken while series were leaving the head.
	recountDelay = time.Minute
)

// clusterLimits is implemented by the Limits of an ingester in a cluster.
type clusterLimits interface {
	Ownership(tenantID string, last *locallimits.Ownership) *locallimits.Ownership
}

var _ clusterLimits = locallimits.Ingester{}

// ownedCount is the number of owned series of a metric or of the tenant.
type ownedCount struct {
	series    int
	recountAt time.Time // zero if the count is exact
}

// exceeds reports whether a new series would exceed the limit that c describes. If only the owned
// series count, it updates the numbers in c. The caller must not hold l.mu.
func (l *Limiter) exceeds(c *cause, now time.Time) (bool, error) {
	if c.limit == 0 || c.series < c.limit {
		return false, nil
	}
	cluster, ok := l.limits.(clusterLimits)
	if !ok || c.series >= c.configured {
		return true, nil
	}

	ownership := cluster.Ownership(l.tenantID, l.ownership)
	owned, err := l.ownedSeries(ownership, c.metric, now)
	if err != nil {
		return false, fmt.Errorf("count series for the series limit: %w", err)
	}
	c.series, c.limit = owned, ownership.Share(c.configured)
	return c.series >= c.limit, nil
}

// ownedSeries returns the number of the metric's series that are in the head and in ownership. It
// scans the head on the first call, and after the ownership has changed.
func (l *Limiter) ownedSeries(ownership *locallimits.Ownership, metric string, now time.Time) (int, error) {
	l.mu.Lock()
	if !ownership.Equal(l.ownership) {
		l.owned = map[string]*ownedCount{}
	}
	l.ownership = ownership
	if n := l.owned[metric]; n != nil && (n.recountAt.IsZero() || now.Before(n.recountAt)) {
		defer l.mu.Unlock()
		return n.series, nil
	}
	// Register the count before the scan, so that a concurrent deletion can only make it too low.
	count, before := &ownedCount{}, l.series
	l.owned[strings.Clone(metric)] = count
	l.mu.Unlock()

	found, err := scanOwned(l.head, ownership, metric)

	l.mu.Lock()
	defer l.mu.Unlock()
	count.series += found
	if err != nil || l.series != before {
		count.recountAt = now.Add(recountDelay)
	}
	return count.series, err
}

// adjustOwned adds delta to the counts that include the series. The caller must hold l.mu.
func (l *Limiter) adjustOwned(series labels.Labels, metric string, delta int) {
	if len(l.owned) == 0 || !l.ownership.Contains(labels.StableHash(series)) {
		return
	}
	for _, key := range [...]string{allMetrics, metric} {
		if n := l.owned[key]; n != nil {
			n.series += delta
		}
	}
}

func scanOwned(head *tsdb.Head, ownership *locallimits.Ownership, metric string) (n int, err error) {
	reader, err := head.Index()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()

	name, value := index.AllPostingsKey()
	if metric != allMetrics {
		name, value = model.MetricNameLabel, metric
	}
	postings, err := reader.Postings(context.Background(), name, value)
	if err != nil {
		return 0, err
	}

	var builder labels.ScratchBuilder
	for postings.Next() {
		switch err := reader.Series(postings.At(), &builder, nil); {
		case errors.Is(err, storage.ErrNotFound): // The series has just left the head.
		case err != nil:
			return 0, err
		case ownership.Contains(labels.StableHash(builder.Labels())):
			n++
		}
	}
	return n, postings.Err()
}
