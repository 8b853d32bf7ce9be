package plan

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// simulation applies jobs to a manifest as the compactor would, but without any sample data.
type simulation struct {
	t   testing.TB
	m   *manifest.Manifest
	rng *rand.Rand
	now int64
	n   uint16
}

// id returns a new ULID with the current simulated time.
func (s *simulation) id() ulid.ULID {
	s.n++
	id := ulid.MustNew(uint64(max(0, s.now)), nil)
	id[14], id[15] = byte(s.n>>8), byte(s.n)
	return id
}

// ship adds a block to the manifest.
func (s *simulation) ship(b manifest.Block) {
	if b.ULID == (ulid.ULID{}) {
		b.ULID = s.id()
	}
	if len(b.Sources) == 0 {
		b.Sources = []ulid.ULID{b.ULID}
	}
	s.m.Blocks = append(s.m.Blocks, b)
	s.m.Version++
}

// must fails the test if ok is false. Unlike an assertion, it is nearly free if ok is true.
func (s *simulation) must(ok bool, format string, args ...any) {
	if !ok {
		s.t.Helper()
		s.t.Fatalf(format, args...)
	}
}

// check verifies that the plan is executable.
func (s *simulation) check(p *Plan) {
	listed, taken := map[ulid.ULID]*manifest.Block{}, map[ulid.ULID]struct{}{}
	for i := range s.m.Blocks {
		listed[s.m.Blocks[i].ULID] = &s.m.Blocks[i]
	}
	merges := 0
	for i := range p.Jobs {
		j := &p.Jobs[i]
		s.checkJob(j)
		if j.Kind != KindRewrite {
			merges++
		}
		if i > 0 && (p.Jobs[i-1].Kind == KindRewrite) == (j.Kind == KindRewrite) {
			s.must(p.Jobs[i-1].MinTime <= j.MinTime, "job %s is older than the one before it", j.ID)
		}
		for k, id := range j.Blocks {
			_, twice := taken[id]
			taken[id] = struct{}{}
			s.must(!twice, "%s is an input of two jobs", id)
			b := listed[id]
			s.must(b != nil && b.ULID == j.Inputs[k].ULID && b.Samples == j.Inputs[k].Samples,
				"input %s is not listed", id)
			s.checkInput(j, b)
		}
	}
	for _, k := range p.Skips {
		s.must(k.Detail != "" && slices.Contains(Reasons(), k.Reason), "skip %v", k)
		s.must(k.Reason != SkipForeignCompactor || len(p.Jobs) == 0,
			"the plan has jobs although a foreign compactor is active")
	}
	s.must(merges == 0 || p.OldestUncompacted != 0, "the plan has merges but no backlog")
	s.must(p.OldestUncompacted == 0 || p.Uncompacted() > 0, "the plan has a backlog but no uncompacted range")
}

func (s *simulation) checkJob(j *Job) {
	s.must(len(j.Inputs) == len(j.Blocks) && j.Reason != "" && j.Level > 1, "job %v", j)
	if j.Kind == KindRewrite {
		s.must(len(j.Blocks) == 1 && len(j.Deletions) > 0, "rewrite %v", j)
		return
	}
	s.must(len(j.Blocks) > 1 || j.SplitInto > 0, "a merge of a single block would repeat forever: %v", j)
	s.must(aligned(j.MinTime, dayLength).contains(j.MinTime, j.MaxTime), "a job of more than a day: %v", j)
}

func (s *simulation) checkInput(j *Job, b *manifest.Block) {
	s.must(b.NoCompact == "", "%s is not to be compacted", b.ULID)
	s.must(labelsKey(j.Labels) == labelsKey(b.Labels) && j.Shard == b.Shard,
		"%s does not belong into job %v", b.ULID, j)
	s.must(j.MinTime <= b.MinTime && b.MaxTime <= j.MaxTime, "%s reaches beyond job %v", b.ULID, j)
	for _, d := range s.m.DeletionsOf(b) {
		named := slices.ContainsFunc(j.Deletions, func(x manifest.Deletion) bool { return x.ID == d.ID })
		s.must(named && d.ID <= j.DeletedThrough, "deletion %d of %s is not in job %v", d.ID, b.ULID, j)
	}
}

// apply replaces the inputs of a job with an output block. samples is the sample count of the
// output, which is less than the sum of the inputs if they contain replicas.
func (s *simulation) apply(j *Job, samples uint64) {
	out := manifest.Block{
		ULID: s.id(), MinTime: j.MinTime, MaxTime: j.MaxTime, Level: j.Level, Samples: samples, Writer: "compactor/x",
		Labels: j.Labels, Shard: j.Shard, AddedAt: s.now, DeletedThrough: j.DeletedThrough,
	}
	seen := map[ulid.ULID]struct{}{}
	for i := range j.Inputs {
		for _, source := range j.Inputs[i].Sources {
			if _, twice := seen[source]; !twice {
				seen[source] = struct{}{}
				out.Sources = append(out.Sources, source)
			}
		}
		out.SizeBytes += j.Inputs[i].SizeBytes
		out.Series = max(out.Series, j.Inputs[i].Series)
		out.Chunks = max(out.Chunks, j.Inputs[i].Chunks)
		s.m.Removed = append(s.m.Removed, manifest.RemovedBlock{ULID: j.Inputs[i].ULID, RemovedAt: s.now})
	}
	s.m.Blocks = slices.DeleteFunc(slices.Clone(s.m.Blocks), func(b manifest.Block) bool {
		return slices.Contains(j.Blocks, b.ULID)
	})
	if j.SplitInto == 0 {
		s.ship(out)
		return
	}
	from := shardOf(&out)
	out.Series /= uint64(j.SplitInto / from.Count)
	for i := range from.Overlapping(j.SplitInto) {
		out.ULID, out.Shard = s.id(), manifest.HashShard{Index: i, Count: j.SplitInto}.String()
		s.ship(out)
	}
}

// settle plans and applies jobs, without advancing the time, until no job remains. It returns the
// number of jobs applied.
func (s *simulation) settle(plan func() *Plan, samples func(j *Job) uint64) int {
	for done := 0; ; {
		before := s.remaining()
		p := plan()
		s.check(p)
		if len(p.Jobs) == 0 {
			return done
		}
		n := 1 + s.rng.IntN(len(p.Jobs)) // Run a random subset in random order, as concurrent workers would.
		s.rng.Shuffle(len(p.Jobs), func(i, k int) { p.Jobs[i], p.Jobs[k] = p.Jobs[k], p.Jobs[i] })
		for i := range p.Jobs[:n] {
			s.apply(&p.Jobs[i], samples(&p.Jobs[i]))
			done++
		}
		s.must(s.remaining() < before, "the jobs did not reduce the remaining work")
	}
}

// remaining returns an upper bound on the remaining work. Every job must reduce it.
func (s *simulation) remaining() int {
	left := len(s.m.Blocks)
	for i := range s.m.Blocks {
		left += len(s.m.DeletionsOf(&s.m.Blocks[i]))
	}
	return left
}

// delete adds a deletion created at the current simulated time.
func (s *simulation) delete(mint, maxt int64) {
	s.m.NextDeletion = max(1, s.m.NextDeletion)
	s.m.Deletions = append(s.m.Deletions, manifest.Deletion{
		ID:        s.m.NextDeletion,
		Selectors: []string{`{a="b"}`},
		MinTime:   mint,
		MaxTime:   min(maxt, s.now),
		CreatedAt: s.now,
	})
	s.m.NextDeletion++
}
