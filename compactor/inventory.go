package compactor

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const (
	// maxListed is the maximum number of blocks in an Inventory. The newest blocks are kept. A year
	// of fully compacted data has about 400 blocks.
	maxListed = 2000

	// shortestGap is the minimum time without samples that is reported as a gap. Remote-write
	// clients send every few seconds or minutes.
	shortestGap = 10 * time.Minute
)

// Inventory describes where a tenant's data for a time range is stored. It lists the blocks in the
// bucket with their compaction state, and the data that ingesters have not uploaded yet. Times are
// in milliseconds since the Unix epoch, and time ranges are half-open.
type Inventory struct {
	Tenant  string `json:"tenant"`
	Version uint64 `json:"version"` // manifest version
	Now     int64  `json:"now"`
	// All sums up all blocks of the tenant, regardless of the requested time range.
	All Totals `json:"all"`
	// Packing covers all blocks of the tenant. It is the zero value if the tenant does not use packing.
	Packing plan.PackingStatus `json:"packing,omitzero"`
	// Lost lists all time ranges with known sample loss. Warnings lists reasons why more data may
	// be lost. No data is lost if both are empty, all ingesters responded, and Compared is true.
	Lost     []manifest.LostRange `json:"lost"`
	Warnings []string             `json:"warnings"`
	// Compared is true once the compactor has checked that the bucket has all objects of the
	// blocks. The check runs a few seconds after startup, and within one reconciler interval for a
	// new tenant.
	Compared bool `json:"compared"`
	// Retention and RetentionGracePeriod are in milliseconds. A retention of 0 means forever.
	Retention            int64 `json:"retention_ms"`
	RetentionGracePeriod int64 `json:"retention_grace_period_ms"`
	Deleting             bool  `json:"deleting,omitempty"` // true if the tenant is being deleted
	// RetentionRules is the retention by selector. If it is set, Retention is the longest of its periods.
	RetentionRules []tenant.RetentionRule `json:"retention_rules,omitempty"`

	// Blocks are the blocks in the range, sorted by MinTime. If there are too many, the oldest are
	// left out and summed up in Omitted.
	Blocks  []ListedBlock `json:"blocks"`
	Omitted *Totals       `json:"omitted,omitempty"`
	// Weeks describes the rollups of all weeks, newest first, regardless of the requested time range. It
	// is empty if rollups are disabled.
	Weeks []plan.Week `json:"weeks,omitempty"`
	// Running lists the running jobs that overlap the range. Jobs lists the first waiting jobs, and
	// JobsTotal counts all waiting jobs.
	Running   []RunningJob   `json:"running"`
	Jobs      []JobStatus    `json:"jobs"`
	JobsTotal int            `json:"jobs_total"`
	Removed   []Removal      `json:"removed"`
	Unshipped []IngesterData `json:"unshipped"`
	// Gaps are the periods between two samples of the tenant for which no data exists. As far as is
	// known, no samples were sent, or all of them were deleted.
	Gaps []ingesterapi.TimeRange `json:"gaps"`
}

// Totals holds the combined size and time range of a set of blocks.
type Totals struct {
	ingesterapi.TimeRange

	Blocks  int    `json:"blocks"`
	Samples uint64 `json:"samples"`
	Bytes   int64  `json:"bytes"`
}

func (t *Totals) add(b *manifest.Block) {
	if t.Blocks == 0 {
		t.TimeRange = rangeOf(b)
	}
	t.MinTime, t.MaxTime = min(t.MinTime, b.MinTime), max(t.MaxTime, b.MaxTime)
	t.Blocks, t.Samples, t.Bytes = t.Blocks+1, t.Samples+b.Samples, t.Bytes+b.SizeBytes
}

// DispositionCorrupt is the state of a block with missing or unreadable objects.
const DispositionCorrupt plan.DispositionState = "corrupt"

// ListedBlock describes one block in a tenant's manifest, including the block's compaction state.
type ListedBlock struct {
	plan.Disposition
	ingesterapi.TimeRange

	ULID    ulid.ULID `json:"ulid"`
	Level   int       `json:"level"`
	Series  uint64    `json:"series"`
	Samples uint64    `json:"samples"`
	Bytes   int64     `json:"bytes"`
	// UnpackedBytes estimates the size that a packed block has after unpacking.
	Packed        bool  `json:"packed,omitempty"`
	UnpackedBytes int64 `json:"unpacked_bytes,omitempty"`
	// Sources is the number of ingester blocks from which this block was compacted. A level 1 block
	// is its own source.
	Sources int    `json:"sources"`
	Writer  string `json:"writer,omitempty"`
	AddedAt int64  `json:"added_at"`
	// Deletions is the number of series deletions that queries apply to this block but that have
	// not been removed from its data yet.
	Deletions int `json:"deletions,omitempty"`
	// SeriesExpireAt is the expected end of the block's running grace period for retention by selector, or 0.
	SeriesExpireAt int64 `json:"series_expire_at,omitempty"`
	// ExpiresAt is the time at which retention removes the block from the manifest. 0 means never.
	ExpiresAt  int64             `json:"expires_at,omitempty"`
	OutOfOrder bool              `json:"out_of_order,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	Shard      string            `json:"shard,omitempty"`
}

// Removal describes blocks that were removed from a tenant's manifest at the same time and for the same
// reason.
type Removal struct {
	RemovedAt int64 `json:"removed_at"`
	// ObjectsUntil is the earliest time at which the objects of the blocks are deleted.
	ObjectsUntil int64 `json:"objects_until"`
	// ReplacedBy is the block that now contains the samples, and TimeRange is its time range. Both
	// are empty if no block in the manifest contains the samples.
	ReplacedBy *ulid.ULID `json:"replaced_by,omitempty"`
	ingesterapi.TimeRange
	// Dropped is true if the blocks were removed without a replacement, because of retention or
	// because they had no samples left.
	Dropped bool `json:"dropped,omitempty"`
	// Blocks lists the first of the removed blocks, and Total counts all of them. For dropped
	// blocks, this includes the blocks from which they were compacted.
	Blocks []ulid.ULID `json:"blocks"`
	Total  int         `json:"total"`
}

// IngesterData describes the data that one ingester holds and has not uploaded to the bucket.
type IngesterData struct {
	Member string `json:"member,omitempty"`

	ingesterapi.Unshipped
}

// InventoryInput holds the arguments of NewInventory, which summarizes a tenant's data. They come
// from the tenant's block list in the bucket, from its compactor and from the ingesters.
type InventoryInput struct {
	// Manifest must be read after the ingesters and the compactor were queried. A block uploaded in
	// between then appears in both and is counted once.
	Manifest *manifest.Manifest
	Now      time.Time
	// View is the state reported by the tenant's compactor. If it is nil because the compactor did
	// not respond, Limits is used instead.
	View   *View
	Limits plan.Limits
	// DeletionDelay is how long the objects of a removed block stay in the bucket.
	DeletionDelay time.Duration
	// Unshipped holds the reports of the ingesters that responded.
	Unshipped []IngesterData
}

// NewInventory returns an overview of where a tenant's data in the time range [from, to) is stored,
// in the bucket and on ingesters.
func NewInventory(k InventoryInput, from, to int64) *Inventory {
	if k.View != nil {
		rules := k.Limits.RetentionRules // A View from another process does not include them.
		k.Limits = k.View.Limits
		k.Limits.RetentionRules = rules
	} else {
		k.View = &View{}
	}

	m := k.Manifest
	v := &Inventory{
		Tenant:               m.Tenant,
		Version:              m.Version,
		Now:                  k.Now.UnixMilli(),
		Deleting:             m.Deleting(),
		Retention:            k.Limits.Retention.Milliseconds(),
		RetentionGracePeriod: k.Limits.RetentionGracePeriod.Milliseconds(),
		RetentionRules:       k.Limits.RetentionRules.List(),
		Lost:                 append([]manifest.LostRange{}, m.Lost...),
		Blocks:               []ListedBlock{},
		Running:              []RunningJob{},
		Jobs:                 []JobStatus{},
		Unshipped:            []IngesterData{},
	}

	in := func(r ingesterapi.TimeRange) bool { return r.MinTime < to && from < r.MaxTime }
	p := plan.Make(m, k.Now, k.Limits)
	v.Weeks = p.Weeks
	v.Packing = p.Packing
	for i, fate := range p.Dispositions(m, k.Limits) {
		b := &m.Blocks[i]
		v.All.add(b)
		if in(rangeOf(b)) {
			v.Blocks = append(v.Blocks, k.listed(b, fate))
		}
	}

	for _, h := range k.Unshipped {
		h.Blocks = slices.DeleteFunc(h.Blocks, func(b ingesterapi.LocalBlock) bool { return m.Knows(b.ULID) })
		h.Corrupt = slices.DeleteFunc(h.Corrupt, func(b ingesterapi.LocalBlock) bool { return m.Knows(b.ULID) })
		v.Unshipped = append(v.Unshipped, h)
	}

	v.Warnings, v.Compared = k.warnings(v.Unshipped), k.View.Incomplete != nil || len(m.Blocks) == 0
	v.Gaps = slices.DeleteFunc(gaps(m, v.Unshipped), func(g ingesterapi.TimeRange) bool { return !in(g) })
	v.Removed = slices.DeleteFunc(k.removed(), func(r Removal) bool { return r.ReplacedBy != nil && !in(r.TimeRange) })
	v.addJobs(p, k.View, in)
	v.omit(len(v.Blocks) - maxListed)
	return v
}

func rangeOf(b *manifest.Block) ingesterapi.TimeRange {
	return ingesterapi.TimeRange{MinTime: b.MinTime, MaxTime: b.MaxTime}
}

// listed builds the entry for block b in the listing that is shown to operators. The entry includes
// the block's compaction state, which the planner supplies in the "fate" argument. Any known
// corruption of the block or failure of its compaction job is included too.
func (k *InventoryInput) listed(b *manifest.Block, fate plan.Disposition) ListedBlock {
	if f := k.View.Failures[fate.Job]; f.LastError != "" {
		fate.Reason += "; the job failed and will be retried: " + f.LastError
	}
	if why := k.Limits.Excluded[b.ULID]; why != "" {
		fate = plan.Disposition{State: DispositionCorrupt, Reason: why}
	} else if why := k.View.Incomplete[b.ULID]; why != "" {
		fate = plan.Disposition{State: DispositionCorrupt, Reason: "objects of the block are missing: " + why}
	}

	l := ListedBlock{
		Disposition:   fate,
		TimeRange:     rangeOf(b),
		ULID:          b.ULID,
		Level:         b.Level,
		Series:        b.Series,
		Samples:       b.Samples,
		Bytes:         b.SizeBytes,
		Packed:        b.Packed,
		UnpackedBytes: b.UnpackedBytes,
		Sources:       b.SourceCount(),
		Writer:        b.Writer,
		AddedAt:       b.AddedAt,
		OutOfOrder:    b.OutOfOrder,
		Labels:        b.Labels,
		Shard:         b.Shard,
		Deletions:     len(k.Manifest.DeletionsOf(b)),
	}
	if e := b.SeriesExpiry; e.Pending() {
		l.SeriesExpireAt = k.Now.UnixMilli() + max(0, k.Limits.RetentionGracePeriod.Milliseconds()-e.ExpiredFor)
	}
	if retention, grace := k.Limits.Retention.Milliseconds(),
		k.Limits.RetentionGracePeriod.Milliseconds(); retention > 0 {
		l.ExpiresAt = max(b.MaxTime+retention, k.Now.UnixMilli()-b.ExpiredFor) + grace
	}
	return l
}

// warnings returns messages about corrupt blocks on an ingester's disk or in the bucket. The
// samples in these blocks may be lost, but have not been recorded as lost yet.
func (k *InventoryInput) warnings(held []IngesterData) []string {
	warnings := []string{}
	for _, h := range held {
		for _, b := range h.Corrupt {
			warnings = append(warnings,
				fmt.Sprintf("block %s could not be read on the disk of %s and is not in the bucket: %s",
					b.ULID, cmp.Or(h.Member, "this ingester"), b.Reason))
		}
	}

	corrupt := 0
	for i := range k.Manifest.Blocks {
		id := k.Manifest.Blocks[i].ULID
		if k.View.Incomplete[id]+k.Limits.Excluded[id] != "" {
			corrupt++
		}
	}
	if corrupt > 0 {
		warnings = append(warnings, fmt.Sprintf("corrupt blocks in the bucket: %d", corrupt))
	}
	return warnings
}

// removed returns the blocks that were removed from the tenant's manifest, grouped by the time and
// reason of their removal. The most recent removal comes first.
func (k *InventoryInput) removed() []Removal {
	sources, swaps := map[ulid.ULID]*manifest.Block{}, map[int64]*manifest.Block{}
	for i := range k.Manifest.Blocks {
		b := &k.Manifest.Blocks[i]
		for _, source := range b.Sources {
			sources[source] = b
		}
		if b.FromCompactor() {
			swaps[b.AddedAt] = b // Its inputs were removed in the same manifest version.
		}
	}

	type group struct {
		at, until int64
		dropped   bool
		by        ulid.ULID
	}
	places, all := map[group]int{}, []Removal{}
	for _, r := range k.Manifest.Removed {
		g := group{
			at: r.RemovedAt, until: max(r.KeepUntil, r.RemovedAt+k.DeletionDelay.Milliseconds()), dropped: r.Dropped,
		}
		var by *manifest.Block
		if !r.Dropped {
			by = cmp.Or(sources[r.ULID], swaps[r.RemovedAt])
		}
		if by != nil {
			g.by = by.ULID
		}

		i, known := places[g]
		if !known {
			i, places[g] = len(all), len(all)
			all = append(all, Removal{RemovedAt: g.at, ObjectsUntil: g.until, Dropped: g.dropped})
			if by != nil {
				all[i].ReplacedBy, all[i].TimeRange = &by.ULID, rangeOf(by)
			}
		}
		if all[i].Total++; all[i].Total <= maxNamed {
			all[i].Blocks = append(all[i].Blocks, r.ULID)
		}
	}
	slices.SortStableFunc(all, func(a, b Removal) int { return cmp.Compare(b.RemovedAt, a.RemovedAt) })
	return all
}

// gaps returns the holes in a tenant's data: time ranges for which neither the bucket nor any
// ingester has samples. It ignores the time before the first and after the last sample.
func gaps(m *manifest.Manifest, held []IngesterData) []ingesterapi.TimeRange {
	var covered []ingesterapi.TimeRange
	for i := range m.Blocks {
		covered = append(covered, rangeOf(&m.Blocks[i]))
	}
	for _, h := range held {
		if h.Memory != (ingesterapi.TimeRange{}) {
			covered = append(covered, h.Memory)
		}
		for _, b := range h.Blocks {
			covered = append(covered, b.TimeRange)
		}
	}

	slices.SortFunc(covered, func(a, b ingesterapi.TimeRange) int { return cmp.Compare(a.MinTime, b.MinTime) })
	found := []ingesterapi.TimeRange{}
	for i, end := 0, int64(math.MinInt64); i < len(covered); i++ {
		if i > 0 && covered[i].MinTime-end >= shortestGap.Milliseconds() {
			found = append(found, ingesterapi.TimeRange{MinTime: end, MaxTime: covered[i].MinTime})
		}
		end = max(covered[i].MaxTime, end)
	}
	return found
}

// addJobs adds the running and waiting compaction jobs to the report v. It includes a job only if
// the "in" function accepts the job's time range.
func (v *Inventory) addJobs(p *plan.Plan, view *View, in func(ingesterapi.TimeRange) bool) {
	runs := map[string]bool{}
	for _, r := range view.Running {
		if runs[r.ID] = true; in(ingesterapi.TimeRange{MinTime: r.MinTime, MaxTime: r.MaxTime}) {
			v.Running = append(v.Running, r)
		}
	}
	for i := range p.Jobs {
		j := &p.Jobs[i]
		if runs[j.ID] || !in(ingesterapi.TimeRange{MinTime: j.MinTime, MaxTime: j.MaxTime}) {
			continue
		}
		if v.JobsTotal++; v.JobsTotal <= maxJobs {
			v.Jobs = append(v.Jobs, newJobStatus(j, view.Failures[j.ID]))
		}
	}
}

// omit shortens a report of a tenant's blocks by removing the n oldest blocks from v.Blocks. It
// keeps only their totals, in v.Omitted.
func (v *Inventory) omit(n int) {
	if n <= 0 {
		return
	}
	v.Omitted = &Totals{}
	for _, b := range v.Blocks[:n] {
		v.Omitted.add(&manifest.Block{MinTime: b.MinTime, MaxTime: b.MaxTime, Samples: b.Samples, SizeBytes: b.Bytes})
	}
	v.Blocks = v.Blocks[n:]
}
