package plan

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/unitfmt"
)

func (p *planner) job(w *work) *Job {
	first := w.inputs[0]
	j := &Job{
		Kind: w.kind, Reason: w.reason, MinTime: first.MinTime, MaxTime: first.MaxTime, Level: max(2, w.level),
		Labels: first.Labels, Shard: first.Shard, Blocks: ids(w.inputs),
		EstimatedIndexBytes: estimateIndex(w.inputs, p.limits.Replicas),
	}
	for _, b := range w.inputs {
		j.MinTime, j.MaxTime = min(j.MinTime, b.MinTime), max(j.MaxTime, b.MaxTime)
		j.Level = max(j.Level, b.Level)
		j.Inputs = append(j.Inputs, *b)
		j.InputSamples += b.Samples
		j.InputBytes += b.SizeBytes
	}
	j.DeletedThrough = max(1, p.manifest.NextDeletion) - 1
	if j.Deletions = w.deletions; j.Deletions == nil {
		j.Deletions = p.manifest.DeletionsOf(w.inputs...) // the output has then been through all that there are
	}
	j.ID = j.identity()
	return j
}

// identity is a hash of what the job does.
func (j *Job) identity() string {
	h := sha256.New()
	for _, id := range j.Blocks {
		h.Write(id[:])
	}
	var id []byte
	for i := range j.Deletions {
		id = strconv.AppendUint(append(id[:0], '/'), j.Deletions[i].ID, 10)
		h.Write(id)
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// refuses returns why a merge must not be tried, "" when it may.
func (p *planner) refuses(j *Job) (Reason, string) {
	if why, refused := p.limits.Refused[j.ID]; refused {
		return SkipRefused, fmt.Sprintf("job %s: %s", j.ID, why)
	}
	if limit := p.limits.MaxIndexBytes; j.EstimatedIndexBytes > limit {
		return SkipOversized, fmt.Sprintf("the index of the merged block would have about %s, and %s is the limit; the tenant has "+
			"too many series for one block: lower their number, or raise the limit", unitfmt.Bytes(j.EstimatedIndexBytes), unitfmt.Bytes(limit))
	}
	return "", ""
}

// Bytes of an index, as blocks of metrics from Kubernetes have them: a series with its labels and postings, where the
// manifest does not know the index' size, and a chunk.
const (
	seriesBytes = 120
	chunkBytes  = 10
)

// churn is one part in how many of a range's series that the ranges before it did not have, for the prediction.
const churn = 4

// estimateIndex predicts the index of what the blocks become. Replicas have series and chunks in common, ranges have series
// in common. It is rather too small than too large: an output that grows beyond the limit is given up, while work that was
// never tried would stay undone for ever.
func estimateIndex(inputs []*manifest.Block, replicas int) int64 {
	slots := map[int64]int64{}
	least, chunks, sum, most := int64(0), int64(0), int64(0), int64(0)
	for _, b := range inputs {
		copies := int64(1)
		if b.Level == 1 {
			copies = int64(max(1, replicas))
		}
		ofChunks := int64(b.Chunks) * chunkBytes
		ofSeries := int64(b.Series) * seriesBytes
		if b.IndexBytes > 0 {
			ofSeries = max(0, b.IndexBytes-ofChunks)
		}
		least = max(least, ofSeries+ofChunks)
		chunks += ofChunks / copies
		sum += ofSeries / copies
		slot := aligned(b.MinTime, rangeLength).mint
		slots[slot] += ofSeries / copies
		most = max(most, slots[slot])
	}
	return max(least, most+(sum-most)/churn+chunks)
}

// rewrites plans to work deletions into blocks that no merge takes. Queries hide what is deleted at once, so that there is
// no hurry: several deletions go into one rewrite, and a block of a range that is still open is merged soon in any case.
func (p *planner) rewrites() {
	if len(p.manifest.Deletions) == 0 {
		return
	}
	merged := map[ulid.ULID]bool{}
	for i := range p.plan.Jobs {
		for _, id := range p.plan.Jobs[i].Blocks {
			merged[id] = true
		}
	}
	for i := range p.manifest.Blocks {
		b := &p.manifest.Blocks[i]
		_, excluded := p.limits.Excluded[b.ULID]
		leaves := p.expires(plus(b.MaxTime, p.limits.ExpiryGrace.Milliseconds()))
		if merged[b.ULID] || excluded || b.NoCompact != "" || leaves {
			continue
		}
		deletions := p.manifest.DeletionsOf(b)
		if len(deletions) == 0 || !p.due(b, deletions) {
			continue
		}
		j := p.job(&work{
			kind: KindRewrite, inputs: []*manifest.Block{b}, level: b.Level, deletions: deletions,
			reason: "deleted samples are to be taken out: " + named(deletions),
		})
		if why, refused := p.limits.Refused[j.ID]; refused {
			p.skip(SkipRefused, fmt.Sprintf("job %s: %s", j.ID, why), true, b)
			continue
		}
		p.plan.Jobs = append(p.plan.Jobs, *j)
	}
}

func named(deletions []manifest.Deletion) string {
	text := fmt.Sprintf("deletion %d of %s", deletions[0].ID, date(deletions[0].CreatedAt))
	if n := len(deletions) - 1; n > 0 {
		text += fmt.Sprintf(" and %d more", n)
	}
	return text
}

// due reports whether to rewrite a block for deletions now.
func (p *planner) due(b *manifest.Block, deletions []manifest.Deletion) bool {
	delay := p.limits.RewriteDelay.Milliseconds()
	if delay <= 0 || slices.ContainsFunc(deletions, func(d manifest.Deletion) bool { return d.Urgent }) {
		return true
	}
	if slot := aligned(b.MinTime, rangeLength); slot.holds(b.MinTime, b.MaxTime) && !p.complete(slot, 0) {
		return false
	}
	return slices.ContainsFunc(deletions, func(d manifest.Deletion) bool { return plus(d.CreatedAt, delay) <= p.now })
}

// foreignQuiet is how old the youngest block of a peer's compactor has to be before ours works. Peers look for work every few
// minutes to an hour, and a tenant has some every two hours.
const foreignQuiet = 24 * time.Hour

// yieldToForeign drops all jobs while another system deletes the tenant's blocks or a peer's compactor merges them: two
// compactors would merge the same blocks twice, and delete what the other needs.
func (p *planner) yieldToForeign() {
	merged := p.foreign()
	if merged != nil {
		at := ulid.Time(merged.ULID.Time()).UTC()
		p.skip(SkipForeignCompactor, fmt.Sprintf("another program's compactor wrote block %s at %s; nothing is compacted here "+
			"meanwhile: stop it, and this one goes on at %s", merged.ULID, at.Format(time.RFC3339),
			at.Add(foreignQuiet).Format(time.RFC3339)), true, merged)
	}
	deleted := false
	for i := range p.manifest.Blocks {
		b := &p.manifest.Blocks[i]
		if what, is := p.limits.Foreign[b.ULID]; is {
			deleted = true
			p.skip(SkipForeignCompactor, "another program deletes what is listed and in no other block: "+what+"; nothing is compacted "+
				"here meanwhile: stop that program, then delete its mark or bring the block back. 24h later this one goes on", true, b)
			p.hold(b)
		}
	}
	if merged == nil && !deleted {
		return
	}
	p.plan.Jobs = []Job{}
	for i := range p.plan.Ranges {
		if p.plan.Ranges[i].State == StateReady {
			p.plan.Ranges[i].State = StateHeld
		}
	}
}

// foreign returns the youngest block that a peer's compactor has recently made of blocks that we know, or after ours began to
// work; nil when there is none. A compacted block that was imported is no such block.
func (p *planner) foreign() (youngest *manifest.Block) {
	var candidates []*manifest.Block
	for i := range p.manifest.Blocks {
		if b := &p.manifest.Blocks[i]; b.Level > 1 && b.Writer == "" && p.recent(b) {
			candidates = append(candidates, b)
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	known, begun := map[ulid.ULID]struct{}{}, uint64(math.MaxUint64) // when ours began
	for _, r := range p.manifest.Removed {
		known[r.ULID] = struct{}{}
	}
	for i := range p.manifest.Blocks {
		b := &p.manifest.Blocks[i]
		if b.FromCompactor() {
			begun = min(begun, b.ULID.Time())
		}
		if b.Writer != "" {
			for _, source := range b.Sources {
				known[source] = struct{}{}
			}
		}
	}
	for _, b := range candidates {
		ofOurs := func(source ulid.ULID) bool { _, is := known[source]; return is }
		if (youngest == nil || b.ULID.Compare(youngest.ULID) > 0) && (begun < b.ULID.Time() || slices.ContainsFunc(b.Sources, ofOurs)) {
			youngest = b
		}
	}
	return youngest
}

// recent reports whether a block was written recently. A ULID from the far future says nothing.
func (p *planner) recent(b *manifest.Block) bool {
	at, quiet := int64(b.ULID.Time()), foreignQuiet.Milliseconds()
	return at > p.now-quiet && at < p.now+quiet
}
