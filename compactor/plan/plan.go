// Package plan computes the jobs of a compactor for one tenant: a pure function of a manifest version, the time and limits.
// Each job leaves fewer blocks, or fewer deletions to apply, than it found, so that no work is planned whose result has to be
// worked on again. Read docs/compaction.md next for the rules in words, and package compactor for how jobs run.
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
)

// Kind says what a job is for.
type Kind string

const (
	// KindRange merges the blocks of a range of two hours, replicas for the most part.
	KindRange Kind = "range"
	// KindDay merges all blocks of a day.
	KindDay Kind = "day"
	// KindLate merges what arrived late, with one another or into what was merged before.
	KindLate Kind = "late"
	// KindRewrite rewrites one block without deleted samples.
	KindRewrite Kind = "rewrite"
)

// Kinds are all of them.
func Kinds() []Kind { return []Kind{KindRange, KindDay, KindLate, KindRewrite} }

// Reason is why blocks are left as they are. The set is closed: it is the label of a metric.
type Reason string

const (
	// SkipTenantDeletion means that the tenant is to be deleted. There are no jobs.
	SkipTenantDeletion Reason = "tenant_deletion"
	// SkipForeignCompactor means that the compactor of a peer works on the tenant's blocks. There are no jobs meanwhile.
	SkipForeignCompactor Reason = "foreign_compactor"
	// SkipOversized means that the index of the output would be too large.
	SkipOversized Reason = "oversized"
	// SkipExcluded means blocks that the caller excluded, damaged ones for the most part.
	SkipExcluded Reason = "excluded"
	// SkipRefused means a job that the caller refused.
	SkipRefused Reason = "refused"
	// SkipNoCompact means blocks that bear a mark against compaction.
	SkipNoCompact Reason = "no_compact"
	// SkipSpansDays means blocks of a peer that lie in more than one day.
	SkipSpansDays Reason = "spans_days"
	// SkipExpiring means blocks that retention will remove soon.
	SkipExpiring Reason = "expiring"
)

// Reasons are all of them.
func Reasons() []Reason {
	return []Reason{
		SkipTenantDeletion, SkipForeignCompactor, SkipOversized, SkipExcluded, SkipRefused, SkipNoCompact, SkipSpansDays,
		SkipExpiring,
	}
}

// Plan is what to do for a tenant. Times are in milliseconds since the Unix epoch, ranges half-open.
type Plan struct {
	Tenant string `json:"tenant"`
	// Version is that of the manifest.
	Version uint64 `json:"version"`
	Now     int64  `json:"now"`
	// Blocks is how many the manifest lists.
	Blocks int `json:"blocks"`
	// Jobs have no input in common and may run in any order and at the same time. Merges come first, oldest first, then
	// rewrites, oldest first: there may be many of those at once, and queries do not wait for them.
	Jobs []Job `json:"jobs"`
	// Ranges are the ranges of two hours, and the days in place of their ranges once these are over, that have blocks which
	// may be compacted; sorted by time.
	Ranges []Range `json:"ranges"`
	// Skips are what is left alone, worst first.
	Skips []Skip `json:"skips"`
	// OldestUncompacted is since when the oldest range waits that should be compacted by now: the end of the range, or a
	// later time when its blocks came later than that. 0 means that nothing waits.
	OldestUncompacted int64 `json:"oldest_uncompacted"`
}

// Uncompacted is how many ranges should be compacted by now and are not.
func (p *Plan) Uncompacted() int {
	n := 0
	for i := range p.Ranges {
		if p.Ranges[i].Since != 0 {
			n++
		}
	}
	return n
}

// Age is for how long the oldest range waits that should be compacted by now; 0 when none does.
func (p *Plan) Age() time.Duration {
	if p.OldestUncompacted == 0 {
		return 0
	}
	return time.Duration(max(0, p.Now-p.OldestUncompacted)) * time.Millisecond
}

// Job is one piece of work: blocks that become one block.
type Job struct {
	// ID names the work: equal inputs and deletions have equal IDs, whoever plans them when.
	ID   string `json:"id"`
	Kind Kind   `json:"kind"`
	// Reason is a sentence for people.
	Reason string `json:"reason"`
	// MinTime and MaxTime bound the inputs, and so the output.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Level is that of the output.
	Level int `json:"level"`
	// Labels and Shard are those of every input and of the output.
	Labels map[string]string `json:"labels,omitempty"`
	Shard  string            `json:"shard,omitempty"`
	// Inputs are sorted as in the manifest; Blocks are their ULIDs.
	Inputs []manifest.Block `json:"-"`
	Blocks []ulid.ULID      `json:"blocks"`
	// Deletions are those to be worked in, by ID, each in the inputs that it concerns (manifest.Deletion.Concerns).
	Deletions []manifest.Deletion `json:"deletions,omitempty"`
	// DeletedThrough is manifest.Block.DeletedThrough of the output.
	DeletedThrough uint64 `json:"deleted_through,omitempty"`
	// InputSamples and InputBytes are sums over the inputs.
	InputSamples uint64 `json:"input_samples"`
	InputBytes   int64  `json:"input_bytes"`
	// EstimatedIndexBytes is how large the index of the output will be, roughly.
	EstimatedIndexBytes int64 `json:"estimated_index_bytes"`
}

// State says how far a range is.
type State string

const (
	// StateOpen is a range that ingesters still write to.
	StateOpen State = "open"
	// StateReady is one that a job of this plan is for.
	StateReady State = "ready"
	// StateHeld is one that should be compacted and is not: a skip says why.
	StateHeld State = "held"
	// StateDone is one that needs nothing now.
	StateDone State = "done"
)

// Range is a range or a day that has blocks, of one set of external labels and one shard.
type Range struct {
	MinTime int64             `json:"min_time"`
	MaxTime int64             `json:"max_time"`
	Labels  map[string]string `json:"labels,omitempty"`
	Shard   string            `json:"shard,omitempty"`
	State   State             `json:"state"`
	Blocks  int               `json:"blocks"`
	Samples uint64            `json:"samples"`
	Bytes   int64             `json:"bytes"`
	// Since is since when the range waits that should be compacted by now, 0 when it need not be.
	Since int64 `json:"since,omitempty"`
}

// Skip names blocks that are left as they are.
type Skip struct {
	Reason Reason `json:"reason"`
	// Detail is a sentence for people: what is the matter, and what to do if it should not be so.
	Detail  string      `json:"detail"`
	Blocks  []ulid.ULID `json:"blocks"`
	MinTime int64       `json:"min_time"`
	MaxTime int64       `json:"max_time"`
	// Blocking is set when the blocks should be compacted by now: an operator has to act.
	Blocking bool `json:"blocking"`
}

// ShippedUnknown means that ShippedUpTo is not known.
const ShippedUnknown = math.MinInt64

// DefaultMaxIndexBytes keeps an index well below the 64 GiB at which the format of the index ends.
const DefaultMaxIndexBytes = 32 << 30

// DefaultMaxInputs is two replicas of three more than a day of three replicas has, since each input costs a merge memory.
const DefaultMaxInputs = 60

// DefaultRewriteDelay is how long a deletion waits for others before blocks are rewritten for it.
const DefaultRewriteDelay = time.Hour

// Limits are what a plan depends on beside the manifest and the time. The zero value works: it knows nothing of ingesters
// and keeps everything for ever.
type Limits struct {
	// ShippedUpTo is the lowest of all ACTIVE ingesters', in milliseconds since the Unix epoch: no accepted sample that is
	// older is outside the bucket. Take it before the manifest, not after. ShippedUnknown, or 0, when nobody knows.
	ShippedUpTo int64
	// OutOfOrderWindow is how much older than a tenant's newest sample one may be that is still accepted.
	OutOfOrderWindow time.Duration
	// Retention is how long samples are kept; 0 is for ever. What expires soon is left alone.
	Retention time.Duration
	// ExpiryGrace is how long blocks beyond Retention stay: deletions are worked into them until they leave.
	ExpiryGrace time.Duration
	// Replicas is how many ingesters hold each series, at least 1: by it the size of an output is predicted.
	Replicas int
	// MaxIndexBytes is the largest index to build, by prediction; 0 means DefaultMaxIndexBytes.
	MaxIndexBytes int64
	// MaxInputs is the most blocks that one job merges; 0 means DefaultMaxInputs, and less than 2 is taken as 2.
	MaxInputs int
	// RewriteDelay is how old a deletion is before blocks are rewritten for its sake alone. With 0 that is done at once,
	// also for blocks that will be merged soon.
	RewriteDelay time.Duration
	// DontWait plans late data at once, without waiting for more: an operator has asked for a run.
	DontWait bool
	// Excluded are blocks that no job may take now, with the reason for people, such as a damaged one that could not be
	// repaired yet.
	Excluded map[ulid.ULID]string
	// Refused are jobs by ID that must not be tried again with these inputs, with the reason for people, such as an output
	// that turned out to be too large. A day that is refused is left as ranges.
	Refused map[string]string
	// Foreign are blocks that another system deletes, and how that was noticed, for people. While there are any, there are no
	// jobs.
	Foreign map[ulid.ULID]string
}

func (l Limits) withDefaults() Limits {
	if l.MaxIndexBytes <= 0 {
		l.MaxIndexBytes = DefaultMaxIndexBytes
	}
	l.MaxInputs = max(2, cmp.Or(l.MaxInputs, DefaultMaxInputs))
	return l
}

// textRows is how many jobs, and how many ranges, Text shows at most: a screen in all.
const textRows = 20

// Text writes the plan for people, about a screen of it: what waits and since when, what is left alone and what to do
// about it (marked "!" where somebody has to), what will be done next, and which ranges are not done and have no job.
func (p *Plan) Text(b *strings.Builder) {
	fmt.Fprintf(b, "tenant %s, version %d of its manifest: %d blocks, at %s\n", p.Tenant, p.Version, p.Blocks, date(p.Now))
	if p.OldestUncompacted == 0 {
		b.WriteString("nothing waits\n")
	} else {
		fmt.Fprintf(b, "%d waiting, the oldest since %s (%v)\n", p.Uncompacted(), date(p.OldestUncompacted), p.Age().Round(time.Minute))
	}
	WriteSkips(b, p.Skips)
	p.writeJobs(b)
	p.writeRanges(b)
}

// WriteSkips writes what is left alone for people, under a heading, and nothing when there are none.
func WriteSkips(b *strings.Builder, skips []Skip) {
	for i := range skips {
		s := &skips[i]
		if i == 0 {
			b.WriteString("\nleft alone:\n")
		}
		mark := " "
		if s.Blocking {
			mark = "!"
		}
		fmt.Fprintf(b, "%s %s, %s, %s: %s\n", mark, s.Reason, times(s.MinTime, s.MaxTime), blocks(len(s.Blocks)), s.Detail)
	}
}

func (p *Plan) writeJobs(b *strings.Builder) {
	if len(p.Jobs) == 0 {
		b.WriteString("\nno jobs\n")
		return
	}
	b.WriteString("\njobs, in their order:\n")
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	for i := range p.Jobs[:min(len(p.Jobs), textRows)] {
		j := &p.Jobs[i]
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s samples\t%s\t%s\n", j.Kind, times(j.MinTime, j.MaxTime)+of(j.Labels, j.Shard),
			blocks(len(j.Blocks)), unitfmt.Count(int64(j.InputSamples)), unitfmt.Bytes(j.InputBytes), j.Reason)
	}
	_ = t.Flush() // into memory
	p.more(b, len(p.Jobs))
}

func (p *Plan) writeRanges(b *strings.Builder) {
	var shown []*Range
	done, doneBlocks := 0, 0
	for i := range p.Ranges {
		switch s := &p.Ranges[i]; s.State {
		case StateDone:
			done++
			doneBlocks += s.Blocks
		case StateReady: // is among the jobs
		default:
			shown = append(shown, s)
		}
	}
	fmt.Fprintf(b, "\nranges and days that are done: %d, with %s\n", done, blocks(doneBlocks))
	if len(shown) > 0 {
		b.WriteString("without a job:\n")
	}
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	for _, s := range shown[:min(len(shown), textRows)] {
		since := ""
		if s.Since != 0 {
			since = "  waits since " + date(s.Since)
		}
		fmt.Fprintf(t, "  %s\t%s\t%s\t%s samples\t%s%s\n", s.State, times(s.MinTime, s.MaxTime)+of(s.Labels, s.Shard),
			blocks(s.Blocks), unitfmt.Count(int64(s.Samples)), unitfmt.Bytes(s.Bytes), since)
	}
	_ = t.Flush() // into memory
	p.more(b, len(shown))
}

func (p *Plan) more(b *strings.Builder, n int) {
	if n > textRows {
		fmt.Fprintf(b, "  and %d more\n", n-textRows)
	}
}

// of says which blocks are meant beside the time.
func of(labels map[string]string, shard string) string {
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

// times writes a range: the day once when it ends on the same day or at its end.
func times(mint, maxt int64) string {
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

func date(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04") }

func blocks(n int) string {
	if n == 1 {
		return "1 block"
	}
	return fmt.Sprintf("%d blocks", n)
}
