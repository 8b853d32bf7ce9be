package plan

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

var streamDays = flag.Int("plan.days", 40, "number of days that TestStreamOfBlocks simulates")

// stream simulates a tenant with three replicas. Each replica uploads each range an hour after it
// ends. Some samples are out of order, the bucket is sometimes unavailable, and old data is
// occasionally backfilled.
type stream struct {
	*simulation
	usual  bool // true if no data arrives late
	limits Limits
	// content maps each source block to its samples. Parts with the same name contain the same
	// samples.
	content map[ulid.ULID]part
	// later holds the uploads that are scheduled for the future.
	later []shipment
	// stored counts each sample once.
	stored, compacted uint64
	jobs              map[Kind]int
	maxBlocks         int           // largest number of blocks in the manifest
	wait              time.Duration // the longest that work was due and not planned
}

type part struct {
	name    string
	samples uint64
}

type shipment struct {
	at    int64
	block manifest.Block
	part  part
}

const perSlot = 1_000_000 // samples

// slot schedules all uploads for one two-hour range.
func (s *stream) slot(slot span) {
	at := slot.maxt + int64(time.Hour/time.Millisecond) + s.rng.Int64N(600_000)
	if day := slot.mint / dayLength; !s.usual && day%20 == 7 && slot.mint%dayLength/rangeLength < 3 {
		at = (day*dayLength + dayLength/3) + s.rng.Int64N(600_000) // bucket outage
	}
	s.schedule(3, at, "", slot, perSlot)
	if s.rng.IntN(3) == 0 {
		before := span{slot.mint - rangeLength, slot.mint}
		s.schedule(3, at, fmt.Sprint("out of order at ", at), before, perSlot/500)
	}
	if !s.usual && s.rng.IntN(120) == 0 { // Backfill between a thousandth and half of a day's samples.
		old := span{slot.mint - 3*dayLength, slot.maxt - 3*dayLength}
		s.schedule(1, at, fmt.Sprint("late at ", at), old, 12*perSlot/(2+s.rng.Uint64N(1000)))
	}
}

// schedule schedules the upload of n replicas of the same samples.
func (s *stream) schedule(n int, at int64, name string, in span, samples uint64) {
	s.stored += samples
	for range n {
		s.later = append(s.later, shipment{at, manifest.Block{
			MinTime: in.mint, MaxTime: in.maxt, Level: 1, Samples: samples, Series: 50_000, Chunks: samples / 120,
			Writer: "ingester/a", OutOfOrder: name != "", AddedAt: at,
		}, part{fmt.Sprint(in.mint, name), samples}})
	}
}

// step adds the uploads that are due and runs the compactor until no job remains.
func (s *stream) step() {
	shipped := s.now
	s.later = slices.DeleteFunc(s.later, func(x shipment) bool {
		if x.at > s.now {
			if x.block.MinTime < x.at-dayLength { // A backfill does not hold back the upload progress of ingesters.
				return false
			}
			shipped = min(shipped, x.block.MinTime)
			return false
		}
		x.block.ULID = s.id()
		s.content[x.block.ULID] = x.part
		s.ship(x.block)
		return true
	})
	s.m.Blocks = slices.DeleteFunc(slices.Clone(s.m.Blocks), func(b manifest.Block) bool {
		return s.limits.Retention > 0 && b.MaxTime <= s.now-s.limits.Retention.Milliseconds()
	})
	s.limits.ShippedUpTo = shipped
	s.maxBlocks = max(s.maxBlocks, len(s.m.Blocks))
	for {
		p := Make(s.m, time.UnixMilli(s.now), s.limits)
		if len(p.Jobs) == 0 {
			s.must(p.OldestUncompacted == 0, "the plan has a backlog but no job")
			return
		}
		s.wait = max(s.wait, p.Age())
		s.check(p)
		for i := range p.Jobs {
			j := &p.Jobs[i]
			samples, seen := uint64(0), map[string]struct{}{}
			for k := range j.Inputs {
				for _, source := range j.Inputs[k].Sources {
					if part := s.content[source]; part.samples > 0 {
						if _, twice := seen[part.name]; !twice {
							samples += part.samples
						}
						seen[part.name] = struct{}{}
					}
				}
			}
			s.compacted += samples
			s.jobs[j.Kind]++
			s.apply(j, samples)
		}
	}
}

// TestStreamOfBlocks checks that a typical stream of blocks is compacted to one block per day, and
// that the compactor writes each sample about twice.
func TestStreamOfBlocks(t *testing.T) {
	for _, tt := range []struct {
		usual         bool
		retention     int // in days
		amplification float64
	}{
		{true, 0, 3},
		{false, 0, 3.3},
		{false, 30, 3.3},
	} {
		s := &stream{
			simulation: &simulation{
				t: t, m: &manifest.Manifest{Tenant: "t"}, now: t0.UnixMilli(), rng: rand.New(rand.NewPCG(7, 6)),
			},
			limits: Limits{
				OutOfOrderTimeWindow: 3 * time.Hour,
				Replicas:             3,
				Retention:            time.Duration(tt.retention) * 24 * time.Hour,
			},
			usual: tt.usual, content: map[ulid.ULID]part{}, jobs: map[Kind]int{},
		}
		for hour := range *streamDays * 24 {
			if hour%2 == 0 {
				s.slot(span{s.now, s.now + rangeLength})
			}
			s.now += time.Hour.Milliseconds()
			s.step()
		}
		days := float64(*streamDays)
		amplification := 1 + float64(s.compacted)/float64(s.stored)
		t.Logf("%d days, nothing late: %v, retention %d days: %d blocks shipped, at most %d listed, %d at the end; a "+
			"sample is written %.2f times; jobs a day: %.1f ranges, %.2f days, %.2f late; the longest wait behind "+
			"the end of a range %v", *streamDays, tt.usual, tt.retention, len(s.content), s.maxBlocks, len(s.m.Blocks),
			amplification, float64(s.jobs[KindRange])/days, float64(s.jobs[KindDay])/days,
			float64(s.jobs[KindLate])/days, s.wait)
		require.LessOrEqual(t, amplification, tt.amplification)
		kept := *streamDays
		if tt.retention > 0 {
			kept = min(kept, tt.retention)
		}
		require.LessOrEqual(t, len(s.m.Blocks), kept+50)
		require.LessOrEqual(t, s.maxBlocks, kept+80)
	}
}
