// Package plan computes the compaction jobs of one tenant. The entry point is Make, a pure function
// of a manifest version (the tenant's list of blocks), the current time and Limits. The resulting
// Plan lists the jobs, the state of each time range, and the blocks that are skipped.
//
// Every job reduces the number of blocks, pending deletions, blocks in the wrong format or missing rollups,
// or moves blocks to a higher, bounded shard count. Repeated planning therefore always terminates.
// Package compactor runs the jobs.
package plan

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant"
)

// Kind is the type of a compaction job.
type Kind string

const (
	// KindRange merges the blocks of one two-hour range. These blocks are usually replicas.
	KindRange Kind = "range"
	// KindSplit merges blocks of a day with many series, and writes one block per hash shard.
	KindSplit Kind = "split"
	// KindDay merges all blocks of a day.
	KindDay Kind = "day"
	// KindLate merges blocks that arrived late, either with each other or into an already compacted
	// block.
	KindLate Kind = "late"
	// KindRewrite rewrites one block without deleted samples, or packs or unpacks it.
	KindRewrite Kind = "rewrite"
	// KindRollup builds the rollup of a week. It does not change the input blocks.
	KindRollup Kind = "rollup"
)

// Kinds returns all types of compaction jobs.
func Kinds() []Kind { return []Kind{KindRange, KindSplit, KindDay, KindLate, KindRewrite, KindRollup} }

// Reason identifies why the planner skips blocks. The set of values is fixed because they are used
// as metric label values.
type Reason string

const (
	// SkipTenantDeletion means that the tenant is marked for deletion. The plan has no jobs.
	SkipTenantDeletion Reason = "tenant_deletion"
	// SkipForeignCompactor means that another system, such as Cortex, Mimir or Thanos, compacts or
	// deletes the tenant's blocks. The plan has no jobs.
	SkipForeignCompactor Reason = "foreign_compactor"
	// SkipOversized means that the index of the output would be too large.
	SkipOversized Reason = "oversized"
	// SkipExcluded means that the blocks are in Limits.Excluded, usually because they are corrupt.
	SkipExcluded Reason = "excluded"
	// SkipFailed means that the job for the blocks is in Limits.Failed, because it failed
	// permanently.
	SkipFailed Reason = "failed"
	// SkipNoCompact means that the blocks have a no-compact mark.
	SkipNoCompact Reason = "no_compact"
	// SkipSpansDays means that the blocks span more than one day. Only other systems write such
	// blocks.
	SkipSpansDays Reason = "spans_days"
	// SkipExpiring means that retention will remove the blocks soon.
	SkipExpiring Reason = "expiring"
)

// Reasons returns all reasons for which a block can be left out of compaction, from the most to the
// least severe.
func Reasons() []Reason {
	return []Reason{
		SkipTenantDeletion, SkipForeignCompactor, SkipOversized, SkipExcluded, SkipFailed,
		SkipNoCompact, SkipSpansDays, SkipExpiring,
	}
}

// Plan lists the compaction work of one tenant. Times are in milliseconds since the Unix epoch, and
// time ranges are half-open.
type Plan struct {
	Tenant string `json:"tenant"`
	// Version is the manifest version that the plan was made from.
	Version uint64 `json:"version"`
	Now     int64  `json:"now"`
	// Blocks is the number of blocks in the manifest.
	Blocks int `json:"blocks"`
	// Jobs are the jobs to run. They share no inputs, so they may run concurrently and in any
	// order. Merges are listed before rewrites, each oldest first. Rewrites come later because there
	// can be many of them and queries do not depend on them. Rewrites that only unpack follow the others.
	// Rollup jobs come next, newest first. They may share inputs with each other. Rewrites that only pack
	// are at the end.
	Jobs []Job `json:"jobs"`
	// Ranges are the two-hour ranges that contain compactable blocks, sorted by time. Once a day
	// has ended, one entry for the day replaces its ranges.
	Ranges []Range `json:"ranges"`
	// Weeks describes the rollups, newest first. It is empty if Limits.RollupInterval is 0.
	Weeks []Week `json:"weeks,omitempty"`
	// Skips lists the blocks that are not compacted, the most severe reason first.
	Skips []Skip `json:"skips"`
	// OldestUncompacted is the time at which the oldest overdue range became due for compaction.
	// This is the end of the range, or the arrival time of its blocks if that is later. It is 0 if
	// no range is overdue.
	OldestUncompacted int64 `json:"oldest_uncompacted"`
	// RetentionDue is the number of blocks whose rewrite for retention by selector is planned or has failed.
	RetentionDue int `json:"retention_due,omitempty"`
	// Packing is the zero value if the tenant does not use packing.
	Packing PackingStatus `json:"packing,omitzero"`
}

// Uncompacted returns the number of time ranges whose blocks are due for compaction but not yet
// compacted.
func (p *Plan) Uncompacted() int {
	n := 0
	for i := range p.Ranges {
		if p.Ranges[i].Since != 0 {
			n++
		}
	}
	return n
}

// Age returns how far compaction is behind, measured from the time at which the oldest pending
// compaction became due. It returns 0 if no compaction is overdue.
func (p *Plan) Age() time.Duration {
	if p.OldestUncompacted == 0 {
		return 0
	}
	return time.Duration(max(0, p.Now-p.OldestUncompacted)) * time.Millisecond
}

// Job describes one compaction, which turns one or more input blocks into one output block, or into shards.
type Job struct {
	// ID identifies the job. Jobs with the same inputs and deletions have the same ID, regardless
	// of when or by which process they were planned.
	ID   string `json:"id"`
	Kind Kind   `json:"kind"`
	// Reason is a human-readable explanation of why the job was planned.
	Reason string `json:"reason"`
	// MinTime and MaxTime are the time range that covers all inputs, and therefore the output.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Level is the compaction level of the output block.
	Level int `json:"level"`
	// Labels and Shard are the external labels and the shard, which are the same for all inputs and
	// the output.
	Labels map[string]string `json:"labels,omitempty"`
	Shard  string            `json:"shard,omitempty"`
	// SplitInto is the shard count of the outputs of a split. Shard then describes only the inputs. For a
	// rollup, Shard describes only the output.
	SplitInto int `json:"split_into,omitempty"`
	// Inputs are the input blocks, in manifest order. Blocks holds their ULIDs.
	Inputs []manifest.Block `json:"-"`
	Blocks []ulid.ULID      `json:"blocks"`
	// Deletions are the series deletions to apply, sorted by ID. Each deletion applies only to the
	// inputs for which manifest.Deletion.Concerns is true.
	Deletions []manifest.Deletion `json:"deletions,omitempty"`
	// DeletedThrough is the value of manifest.Block.DeletedThrough for the output block.
	DeletedThrough uint64 `json:"deleted_through,omitempty"`
	// Expired, if not nil, selects the series that retention by selector erases from the only input.
	Expired *tenant.RetentionStage `json:"-"`
	// Format is the format of the outputs. For a rollup, the zero value selects the plain format.
	Format manifest.Format `json:"format,omitempty"`
	// FormatOnly is true if the job packs or unpacks a block, and has no other purpose.
	FormatOnly bool `json:"-"`
	// InputSamples and InputBytes are sums over the inputs.
	InputSamples uint64 `json:"input_samples"`
	InputBytes   int64  `json:"input_bytes"`
	// EstimatedIndexBytes is a rough estimate of the index size of the output block.
	EstimatedIndexBytes int64 `json:"estimated_index_bytes"`
	// EstimatedSeries is a rough estimate of the series in all outputs. It is 0 for a rollup.
	EstimatedSeries int64 `json:"-"`
}

// State is the compaction state of a time range.
type State string

const (
	// StateOpen means that ingesters may still upload blocks for the range.
	StateOpen State = "open"
	// StateReady means that the plan contains a job for the range.
	StateReady State = "ready"
	// StateHeld means that the range is due for compaction but is blocked. A Skip of the plan gives
	// the reason.
	StateHeld State = "held"
	// StateDone means that the range needs no compaction at the moment.
	StateDone State = "done"
)

// Range summarizes a group of blocks that are compacted together. The blocks lie in the same
// two-hour period or day, and have the same external labels and shard.
type Range struct {
	MinTime int64             `json:"min_time"`
	MaxTime int64             `json:"max_time"`
	Labels  map[string]string `json:"labels,omitempty"`
	Shard   string            `json:"shard,omitempty"`
	State   State             `json:"state"`
	Blocks  int               `json:"blocks"`
	Samples uint64            `json:"samples"`
	Bytes   int64             `json:"bytes"`
	// Since is the time at which the range became due for compaction. It is 0 if the range is not
	// due.
	Since int64 `json:"since,omitempty"`
}

// Skip lists blocks that the planner does not compact, and gives the reason.
type Skip struct {
	Reason Reason `json:"reason"`
	// Detail is a human-readable description of the cause and, if there is one, the remedy.
	Detail  string      `json:"detail"`
	Blocks  []ulid.ULID `json:"blocks"`
	MinTime int64       `json:"min_time"`
	MaxTime int64       `json:"max_time"`
	// Blocking is true if the blocks are due for compaction, so that an operator must act.
	Blocking bool `json:"blocking"`
}

// ShippedUnknown is the value of Limits.ShippedUpTo if it is not known up to which time the
// ingesters have uploaded their samples.
const ShippedUnknown = math.MinInt64

// DefaultMaxIndexBytes is the default of Limits.MaxIndexBytes. It is well below the 64 GiB limit of
// the TSDB index format.
const DefaultMaxIndexBytes = 32 << 30

// DefaultMaxInputs is the default limit on the number of input blocks of one compaction job. The
// limit bounds the job's memory use. It fits one day of two-hour blocks from five replicas.
const DefaultMaxInputs = 60

// DefaultRewriteDelay is the default time between a request to delete series and the rewrite of the
// affected blocks. The delay lets one rewrite apply several such requests.
const DefaultRewriteDelay = time.Hour

// Limits holds the settings and cluster state that the Make function needs to plan a tenant's
// compaction. The zero value is valid. It means that retention is unlimited, and that it is unknown
// how far the ingesters have uploaded their blocks.
type Limits struct {
	// ShippedUpTo is the upload progress of the slowest ACTIVE ingester, in milliseconds since the
	// Unix epoch. All accepted samples older than this are in the bucket. The caller must read it
	// before reading the manifest. ShippedUnknown or 0 means unknown.
	ShippedUpTo int64
	// OutOfOrderTimeWindow is the maximum age of an accepted sample, relative to the tenant's newest
	// sample.
	OutOfOrderTimeWindow time.Duration
	// Retention is how long samples are kept. 0 means forever. Blocks that expire soon are not
	// compacted.
	Retention time.Duration
	// RetentionGracePeriod is how long blocks stay in the manifest after they exceed Retention. Deletions
	// are still applied to blocks during this period.
	RetentionGracePeriod time.Duration
	// RetentionRules give some series a shorter retention than Retention. They may be nil.
	RetentionRules *tenant.RetentionRules `json:"-"`
	// Replicas is the replication factor, at least 1. It is used to estimate the size of output
	// blocks.
	Replicas int
	// MaxIndexBytes is the limit on the estimated index size of an output block. 0 means
	// DefaultMaxIndexBytes.
	MaxIndexBytes int64
	// MaxInputs is the maximum number of input blocks of one job. 0 means DefaultMaxInputs. Other
	// values below 2 are treated as 2.
	MaxInputs int
	// ShardSeries is the number of series per shard above which a day is split further. If it is 0, no
	// blocks are split.
	ShardSeries int
	// Ordinals maps the storage IDs of ingesters to their ordinals within their zones. Ingesters
	// with the same ordinal hold replicas of the same series.
	Ordinals map[string]int
	// RewriteDelay is the minimum age of a deletion before blocks are rewritten only to apply it.
	// If it is 0, blocks are rewritten immediately, even if they will be merged soon.
	RewriteDelay time.Duration
	// RollupInterval is the interval of new rollups. If it is 0, no rollups are planned.
	RollupInterval time.Duration
	// PackAfter is the age at which blocks are packed. If it is 0, no plain block is packed, and packed blocks
	// stay packed.
	PackAfter time.Duration
	// Unpack makes all packed blocks plain again. It overrides PackAfter.
	Unpack bool
	// DontWait makes the planner compact late data immediately instead of waiting for more. It is
	// set when an operator requests a run.
	DontWait bool
	// Excluded maps blocks that no job may use to a human-readable reason. An example is a corrupt
	// block that has not been repaired yet.
	Excluded map[ulid.ULID]string
	// Failed maps the IDs of jobs that must not be retried to a human-readable reason. An example
	// is a job whose output was too large. If the job for a day is listed, the day is compacted
	// into two-hour ranges only.
	Failed map[string]string
	// Foreign maps blocks that another system is deleting to a human-readable description of the
	// evidence. The plan has no jobs while the manifest lists any of these blocks.
	Foreign map[ulid.ULID]string
}

func (l Limits) withDefaults() Limits {
	if l.MaxIndexBytes <= 0 {
		l.MaxIndexBytes = DefaultMaxIndexBytes
	}
	l.MaxInputs = max(2, cmp.Or(l.MaxInputs, DefaultMaxInputs))
	return l
}

// textRows limits how many jobs and how many time ranges are printed when a compaction plan is
// formatted as text. It keeps the output to about one screen.
const textRows = 20

// Text writes a human-readable summary of the compaction plan to b. It shows the backlog, the
// skipped blocks, the next jobs, and the time ranges that are not fully compacted but have no job.
// Skipped blocks that need operator action are marked with "!".
func (p *Plan) Text(b *strings.Builder) {
	fmt.Fprintf(b, "tenant %s, manifest version %d: %d blocks, at %s\n",
		p.Tenant, p.Version, p.Blocks, formatTime(p.Now))
	if p.OldestUncompacted == 0 {
		b.WriteString("no ranges are due for compaction\n")
	} else {
		fmt.Fprintf(b, "ranges due for compaction: %d, the oldest since %s (%v)\n",
			p.Uncompacted(), formatTime(p.OldestUncompacted), p.Age().Round(time.Minute))
	}
	p.Packing.Text(b)
	WriteSkips(b, p.Skips)
	p.writeJobs(b)
	p.writeRanges(b)
	p.writeWeeks(b)
}

func (p *Plan) writeWeeks(b *strings.Builder) {
	if len(p.Weeks) == 0 {
		return
	}
	pending := slices.DeleteFunc(slices.Clone(p.Weeks), func(w Week) bool { return w.State == StateDone })
	fmt.Fprintf(b, "\nweeks with an up-to-date rollup: %d of %d\n", len(p.Weeks)-len(pending), len(p.Weeks))
	pending = slices.DeleteFunc(pending, func(w Week) bool { return w.State == StateReady }) // listed as jobs
	for _, w := range pending[:min(len(pending), textRows)] {
		fmt.Fprintf(b, "  %s  %s  %s\n", w.State, formatRange(w.MinTime, w.MaxTime), w.Reason)
	}
	p.writeOmitted(b, len(pending))
}

// WriteSkips writes a human-readable list of the blocks that compaction skips to b, with a heading
// and one line per Skip. It writes nothing if the list is empty.
func WriteSkips(b *strings.Builder, skips []Skip) {
	for i := range skips {
		s := &skips[i]
		if i == 0 {
			b.WriteString("\nskipped blocks:\n")
		}
		mark := " "
		if s.Blocking {
			mark = "!"
		}
		fmt.Fprintf(b, "%s %s, %s, %s: %s\n",
			mark, s.Reason, formatRange(s.MinTime, s.MaxTime), formatBlockCount(len(s.Blocks)), s.Detail)
	}
}

func (p *Plan) writeJobs(b *strings.Builder) {
	if len(p.Jobs) == 0 {
		b.WriteString("\nno jobs\n")
		return
	}
	b.WriteString("\njobs, in execution order:\n")
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	for i := range p.Jobs[:min(len(p.Jobs), textRows)] {
		j := &p.Jobs[i]
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s samples\t%s\t%s\n",
			j.Kind, formatRange(j.MinTime, j.MaxTime)+formatGroup(j.Labels, j.Shard), formatBlockCount(len(j.Blocks)),
			unitfmt.Count(int64(j.InputSamples)), unitfmt.Bytes(j.InputBytes), j.Reason)
	}
	_ = t.Flush() // Writing to memory cannot fail.
	p.writeOmitted(b, len(p.Jobs))
}

func (p *Plan) writeRanges(b *strings.Builder) {
	var shown []*Range
	done, doneBlocks := 0, 0
	for i := range p.Ranges {
		switch s := &p.Ranges[i]; s.State {
		case StateDone:
			done++
			doneBlocks += s.Blocks
		case StateReady: // already listed as a job
		default:
			shown = append(shown, s)
		}
	}

	fmt.Fprintf(b, "\ncompleted ranges and days: %d, with %s\n", done, formatBlockCount(doneBlocks))
	if len(shown) > 0 {
		b.WriteString("ranges without a job:\n")
	}

	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	for _, s := range shown[:min(len(shown), textRows)] {
		since := ""
		if s.Since != 0 {
			since = "  due since " + formatTime(s.Since)
		}
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s samples\t%s%s\n",
			s.State, formatRange(s.MinTime, s.MaxTime)+formatGroup(s.Labels, s.Shard), formatBlockCount(s.Blocks),
			unitfmt.Count(int64(s.Samples)), unitfmt.Bytes(s.Bytes), since)
	}
	_ = t.Flush() // Writing to memory cannot fail.
	p.writeOmitted(b, len(shown))
}

func (p *Plan) writeOmitted(b *strings.Builder, n int) {
	if n > textRows {
		fmt.Fprintf(b, "  and %d more\n", n-textRows)
	}
}

// formatGroup formats the external labels and the shard of a group of blocks. It returns "" if
// there are neither.
func formatGroup(labels map[string]string, shard string) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		parts = append(parts, fmt.Sprintf("%s=%q", name, labels[name]))
	}
	if shard != "" {
		parts = append(parts, "shard "+shard)
	}
	if len(parts) == 0 {
		return ""
	}
	return " {" + strings.Join(parts, ", ") + "}"
}

// formatRange formats a time range in UTC. It prints the date only once if the range lies within
// one day, and omits the times if the range is exactly one day.
func formatRange(mint, maxt int64) string {
	from, to := time.UnixMilli(mint).UTC(), time.UnixMilli(maxt).UTC()
	switch {
	case to.Sub(from) == 24*time.Hour && from.Equal(from.Truncate(24*time.Hour)):
		return from.Format(time.DateOnly)
	case from.Format(time.DateOnly) == to.Format(time.DateOnly):
		return from.Format("2006-01-02 15:04") + " - " + to.Format("15:04")
	default:
		return from.Format("2006-01-02 15:04") + " - " + to.Format("2006-01-02 15:04")
	}
}

func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04") }

func formatBlockCount(n int) string {
	if n == 1 {
		return "1 block"
	}
	return fmt.Sprintf("%d blocks", n)
}
