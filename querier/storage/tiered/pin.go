package tiered

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
)

// Pin holds the decisions of a plan that all pieces of a split query must share. Times are in milliseconds since
// the Unix epoch.
type Pin struct {
	// Version is the oldest version of the manifest that a piece may use.
	Version uint64 `json:"version"`
	// Cut divides the time range between blocks and ingesters.
	Cut int64 `json:"cut"`
	// Zones are the ingester zones against which a cached result is validated. They are sorted.
	Zones []string `json:"zones,omitempty"`
	// RetentionTime is the time from which retention periods are measured, and Borders identifies the
	// resulting retention borders and the replica labels.
	RetentionTime int64    `json:"retention_time"`
	Borders       []uint64 `json:"borders"`
}

// Piece restricts an Attempt to one piece of a split query. The zero value stands for a whole query.
type Piece struct {
	Pins map[string]Pin // by tenant ID
	// If Shards is above 1, SelectWindows returns only the series whose labels.StableHash modulo Shards is Shard.
	Shard, Shards int
}

// AcceptPiece must be called before p is read. It returns an errkind.Unavailable error if this process has other
// retention settings or replica labels than the process that made the pins.
func (s *Storage) AcceptPiece(p Piece) error {
	for id, pin := range p.Pins {
		if !slices.Equal(pin.Borders, s.borders(id, pin.RetentionTime)) {
			return errkind.New(errkind.Unavailable,
				"the replica labels or the retention settings of tenant %s differ from those with which the query "+
					"started", id)
		}
		s.manifests.source.NoteVersion(id, pin.Version)
	}
	return nil
}

// borders returns the value of Pin.Borders.
func (s *Storage) borders(tenantID string, retentionTime int64) []uint64 {
	borders := []uint64{uint64(s.retentionStartAt(tenantID, retentionTime))}
	for _, stage := range s.limits.For(tenantID).RetentionRules.Stages() {
		borders = append(borders, uint64(retentionTime-stage.AgeMillis), stage.ID)
	}
	return append(borders, replicaLabelsID(s.limits.For(tenantID).BlockLabels))
}

// checkPin compares a new plan with the pin of q, if there is one. A plan that differs is still complete, but
// the fingerprint of the pinned plan does not describe it.
func (q *Querier) checkPin(tenantID string, t *tiers) error {
	if q.pin == nil {
		return nil
	}
	if t.manifest.Version < q.pin.Version {
		return errkind.New(errkind.Unavailable, "failed to read version %d of the manifest of tenant %s",
			q.pin.Version, tenantID)
	}
	q.diverged = q.diverged || t.manifest.Version != q.pin.Version || t.view.Cut != q.pin.Cut ||
		!slices.Equal(t.zones(), q.pin.Zones)
	return nil
}

// zones returns the value of Pin.Zones.
func (t *tiers) zones() []string {
	if stable, ok := t.recent.(StableQuerier); ok {
		return slices.Sorted(slices.Values(stable.Zones()))
	}
	return nil
}

// Layout describes how one tenant's samples are stored, so that a query can be split along the blocks.
type Layout struct {
	Tenant string
	Pin    Pin
	// Blocks and Rollups are sorted by MinTime. They must not be modified.
	Blocks  []manifest.Block
	Rollups []manifest.Rollup
}

// Layouts returns the Layout of the querier's tenant. Later plans of q use its Pin.
func (q *Querier) Layouts(ctx context.Context, _ []*labels.Matcher) ([]Layout, error) {
	t, err := q.currentPlan(ctx)
	if err != nil {
		return nil, err
	}
	l := Layout{Tenant: q.tenantID, Blocks: t.blocks, Pin: Pin{
		Cut: math.MaxInt64, RetentionTime: t.retentionTime, Borders: q.storage.borders(q.tenantID, t.retentionTime),
	}}
	if m := t.manifest; m != nil { // Otherwise, the whole range has expired.
		l.Pin.Version, l.Pin.Cut = m.Version, t.view.Cut
		if q.cacheable { // Otherwise, each querier prefers its own zone.
			l.Pin.Zones = t.zones()
		}
		if q.storage.limits.For(q.tenantID).RollupInterval > 0 {
			l.Rollups = m.Rollups
		}
	}
	q.pin = &l.Pin
	return []Layout{l}, nil
}

// PeriodEnd returns the exclusive end of the rollup that contains the time t, or else of its UTC day.
func (l *Layout) PeriodEnd(t int64) int64 {
	for shards := range completeWeeks(l.Rollups) {
		if r := &shards[0]; r.MinTime <= t && t < r.MaxTime {
			return r.MaxTime
		}
	}
	return rollup.DayOf(t) + rollup.Day
}

// NextBlock returns the start of the first block that ends after the time t, or math.MaxInt64.
func (l *Layout) NextBlock(t int64) int64 {
	for i := range l.Blocks {
		if l.Blocks[i].MaxTime > t {
			return l.Blocks[i].MinTime
		}
	}
	return math.MaxInt64
}

// BlocksEnd returns the time from which the query reads no blocks, or math.MinInt64 if it reads none at all.
func (l *Layout) BlocksEnd() int64 {
	end := int64(math.MinInt64)
	for i := range l.Blocks {
		end = max(end, l.Blocks[i].MaxTime)
	}
	return min(end, l.Pin.Cut)
}

// Shards returns the number of shards of the blocks at the time t, or 0 if there is no such block.
func (l *Layout) Shards(t int64) (shards int) {
	for i := range l.Blocks {
		if b := &l.Blocks[i]; b.Overlaps(t, t) {
			shards = max(shards, b.QueryShard().Count)
		}
	}
	return shards
}

// Suspend closes the current plan, which ends its streams and releases its memory in the stores. All series that
// q has returned become invalid. The next read makes a new plan.
func (q *Querier) Suspend() (err error) {
	for _, s := range q.spans {
		s.end(nil)
	}
	for _, cancel := range q.cancels {
		cancel()
	}

	if q.planned {
		err = q.tiers.Close()
	}
	for _, o := range q.olderPlans {
		err = errors.Join(err, o.Close())
	}
	q.spans, q.cancels, q.olderPlans, q.planned = nil, nil, nil, false
	return err
}
