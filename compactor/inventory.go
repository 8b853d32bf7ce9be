package compactor

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

const (
	// maxListed is how many blocks an inventory names, those with the newest samples; a year of merged days has some 400.
	maxListed = 2000

	// shortestGap is the least time without a sample that counts as a gap: senders write every few seconds, or minutes.
	shortestGap = 10 * time.Minute
)

// Inventory is what there is of a tenant in a range of time: in the bucket, with what becomes of each block, and outside of it. Times
// are milliseconds since the Unix epoch, ranges half-open.
type Inventory struct {
	Tenant  string `json:"tenant"`
	Version uint64 `json:"version"` // of the manifest
	Now     int64  `json:"now"`
	// All are the tenant's blocks at any time.
	All Totals `json:"all"`
	// Lost are all times of which samples are known to be lost. Doubts are why there may be more. When both are empty, all ingesters
	// have answered, and Compared is set, nothing is lost.
	Lost   []manifest.LostRange `json:"lost"`
	Doubts []string             `json:"doubts"`
	// Compared is set once the compactor has looked whether the bucket has all objects of the blocks. It does so some seconds after its
	// start, and for a new tenant within the interval of the reconciler.
	Compared bool `json:"compared"`
	// Retention and ExpiryGrace are in milliseconds; a retention of 0 is for ever.
	Retention   int64 `json:"retention_ms"`
	ExpiryGrace int64 `json:"expiry_grace_ms"`
	Deleting    bool  `json:"deleting,omitempty"` // the tenant is

	// Blocks are sorted by MinTime. Omitted are older ones of the range that are left out, because there are so many.
	Blocks  []ListedBlock `json:"blocks"`
	Omitted *Totals       `json:"omitted,omitempty"`
	// Running are jobs that touch the range, Jobs the first of those that wait; JobsTotal counts all of these.
	Running   []RunningJob `json:"running"`
	Jobs      []JobStatus  `json:"jobs"`
	JobsTotal int          `json:"jobs_total"`
	Removed   []Removal    `json:"removed"`
	Unshipped []Holding    `json:"unshipped"`
	// Gaps are times between two samples of the tenant for which there is nothing: as far as is known, nobody has sent any, or all
	// were deleted.
	Gaps []ingesterapi.TimeRange `json:"gaps"`
}

// Totals are sums over blocks, and the range in which these lie.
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

// FateDamaged is the state of a block of which something is missing or cannot be read.
const FateDamaged plan.FateState = "damaged"

// ListedBlock is a block of the manifest, and what becomes of it.
type ListedBlock struct {
	plan.Fate
	ingesterapi.TimeRange

	ULID    ulid.ULID `json:"ulid"`
	Level   int       `json:"level"`
	Series  uint64    `json:"series"`
	Samples uint64    `json:"samples"`
	Bytes   int64     `json:"bytes"`
	// Sources counts the blocks of ingesters that it was made of, itself included at level 1.
	Sources int    `json:"sources"`
	Writer  string `json:"writer,omitempty"`
	AddedAt int64  `json:"added_at"`
	// Deletions counts those of series that queries hide in it, and that are yet to be taken out.
	Deletions int `json:"deletions,omitempty"`
	// ExpiresAt is when retention takes it out of the manifest, 0 for never.
	ExpiresAt  int64             `json:"expires_at,omitempty"`
	OutOfOrder bool              `json:"out_of_order,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	Shard      string            `json:"shard,omitempty"`
}

// Removal are blocks that left the manifest at one time, for one reason.
type Removal struct {
	RemovedAt int64 `json:"removed_at"`
	// ObjectsUntil is when their objects are deleted at the earliest.
	ObjectsUntil int64 `json:"objects_until"`
	// ReplacedBy has their samples, and TimeRange is that block's; both are empty when no listed block has.
	ReplacedBy *ulid.ULID `json:"replaced_by,omitempty"`
	ingesterapi.TimeRange
	// Dropped is set when their samples went with them: by retention, or because nothing was left of them.
	Dropped bool `json:"dropped,omitempty"`
	// Blocks are the first of them, Total counts all. Among those that are dropped are the blocks that they were made of.
	Blocks []ulid.ULID `json:"blocks"`
	Total  int         `json:"total"`
}

// Holding is what an ingester has and the bucket has not.
type Holding struct {
	Member string `json:"member,omitempty"`

	ingesterapi.Unshipped
}

// Known is what an inventory is made of.
type Known struct {
	// Manifest was read after ingesters and the compactor had been asked: what is shipped meanwhile is in both, and counts once.
	Manifest *manifest.Manifest
	Now      time.Time
	// View is that of the tenant's compactor, nil when it did not answer; then Limits are used.
	View   *View
	Limits plan.Limits
	// DeleteDelay is how long the objects of a removed block stay.
	DeleteDelay time.Duration
	// Unshipped is what the ingesters said that answered.
	Unshipped []Holding
}

// NewInventory tells what there is with from ≤ t < to.
func NewInventory(k Known, from, to int64) *Inventory {
	if k.View != nil {
		k.Limits = k.View.Limits
	} else {
		k.View = &View{}
	}
	m := k.Manifest
	v := &Inventory{
		Tenant: m.Tenant, Version: m.Version, Now: k.Now.UnixMilli(), Deleting: m.Deleting(),
		Retention: k.Limits.Retention.Milliseconds(), ExpiryGrace: k.Limits.ExpiryGrace.Milliseconds(),
		Lost: append([]manifest.LostRange{}, m.Lost...), Blocks: []ListedBlock{}, Running: []RunningJob{}, Jobs: []JobStatus{},
		Unshipped: []Holding{},
	}
	in := func(r ingesterapi.TimeRange) bool { return r.MinTime < to && from < r.MaxTime }
	p := plan.Make(m, k.Now, k.Limits)
	for i, fate := range p.Fates(m, k.Limits) {
		b := &m.Blocks[i]
		v.All.add(b)
		if in(rangeOf(b)) {
			v.Blocks = append(v.Blocks, k.listed(b, fate))
		}
	}
	for _, h := range k.Unshipped {
		h.Blocks = slices.DeleteFunc(h.Blocks, func(b ingesterapi.LocalBlock) bool { return m.Knows(b.ULID) })
		h.Damaged = slices.DeleteFunc(h.Damaged, func(b ingesterapi.LocalBlock) bool { return m.Knows(b.ULID) })
		v.Unshipped = append(v.Unshipped, h)
	}
	v.Doubts, v.Compared = k.doubts(v.Unshipped), k.View.Damaged != nil || len(m.Blocks) == 0
	v.Gaps = slices.DeleteFunc(gaps(m, v.Unshipped), func(g ingesterapi.TimeRange) bool { return !in(g) })
	v.Removed = slices.DeleteFunc(k.removed(), func(r Removal) bool { return r.ReplacedBy != nil && !in(r.TimeRange) })
	v.addJobs(p, k.View, in)
	v.omit(len(v.Blocks) - maxListed)
	return v
}

func rangeOf(b *manifest.Block) ingesterapi.TimeRange {
	return ingesterapi.TimeRange{MinTime: b.MinTime, MaxTime: b.MaxTime}
}

// listed describes a block. What a compactor has found out about it counts more than the plan.
func (k *Known) listed(b *manifest.Block, fate plan.Fate) ListedBlock {
	if f := k.View.Failures[fate.Job]; f.LastError != "" {
		fate.Why += "; that failed and is tried again: " + f.LastError
	}
	if why := k.Limits.Excluded[b.ULID]; why != "" {
		fate = plan.Fate{State: FateDamaged, Why: why}
	} else if why := k.View.Damaged[b.ULID]; why != "" {
		fate = plan.Fate{State: FateDamaged, Why: "objects of it are missing: " + why}
	}
	l := ListedBlock{
		Fate: fate, TimeRange: rangeOf(b), ULID: b.ULID, Level: b.Level, Series: b.Series, Samples: b.Samples,
		Bytes: b.SizeBytes, Sources: len(b.Sources), Writer: b.Writer, AddedAt: b.AddedAt, OutOfOrder: b.OutOfOrder, Labels: b.Labels,
		Shard: b.Shard, Deletions: len(k.Manifest.DeletionsOf(b)),
	}
	if retention, grace := k.Limits.Retention.Milliseconds(), k.Limits.ExpiryGrace.Milliseconds(); retention > 0 {
		l.ExpiresAt = max(b.MaxTime+retention, k.Now.UnixMilli()-b.ExpiredFor) + grace
	}
	return l
}

// doubts says why more may be lost than the manifest says.
func (k *Known) doubts(held []Holding) []string {
	doubts := []string{}
	for _, h := range held {
		for _, b := range h.Damaged {
			doubts = append(doubts, fmt.Sprintf("block %s could not be read on the disk of %s and is not in the bucket: %s", b.ULID,
				cmp.Or(h.Member, "this ingester"), b.Reason))
		}
	}
	unsound := 0
	for i := range k.Manifest.Blocks {
		id := k.Manifest.Blocks[i].ULID
		if k.View.Damaged[id]+k.Limits.Excluded[id] != "" {
			unsound++
		}
	}
	if unsound > 0 {
		doubts = append(doubts, fmt.Sprintf("damaged blocks in the bucket: %d", unsound))
	}
	return doubts
}

// removed groups the blocks that the manifest remembers as removed, the last first.
func (k *Known) removed() []Removal {
	sources, swaps := map[ulid.ULID]*manifest.Block{}, map[int64]*manifest.Block{}
	for i := range k.Manifest.Blocks {
		b := &k.Manifest.Blocks[i]
		for _, source := range b.Sources {
			sources[source] = b
		}
		if b.FromCompactor() {
			swaps[b.AddedAt] = b // whose inputs left with the same version
		}
	}
	type group struct {
		at, until int64
		dropped   bool
		by        ulid.ULID
	}
	places, all := map[group]int{}, []Removal{}
	for _, r := range k.Manifest.Removed {
		g := group{at: r.RemovedAt, until: max(r.KeepUntil, r.RemovedAt+k.DeleteDelay.Milliseconds()), dropped: r.Dropped}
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

// gaps returns the times between two samples for which neither the bucket nor an ingester has any.
func gaps(m *manifest.Manifest, held []Holding) []ingesterapi.TimeRange {
	var there []ingesterapi.TimeRange
	for i := range m.Blocks {
		there = append(there, rangeOf(&m.Blocks[i]))
	}
	for _, h := range held {
		if h.Memory != (ingesterapi.TimeRange{}) {
			there = append(there, h.Memory)
		}
		for _, b := range h.Blocks {
			there = append(there, b.TimeRange)
		}
	}
	slices.SortFunc(there, func(a, b ingesterapi.TimeRange) int { return cmp.Compare(a.MinTime, b.MinTime) })
	found := []ingesterapi.TimeRange{}
	for i, end := 0, int64(0); i < len(there); i++ {
		if i > 0 && there[i].MinTime-end >= shortestGap.Milliseconds() {
			found = append(found, ingesterapi.TimeRange{MinTime: end, MaxTime: there[i].MinTime})
		}
		end = max(there[i].MaxTime, end)
	}
	return found
}

// addJobs adds what runs, and the jobs of a plan that do not.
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

// omit leaves out the first n blocks.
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
