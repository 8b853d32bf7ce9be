package plan

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// TestDispositions checks the disposition of every block, including blocks that appear in no job
// and no skip.
func TestDispositions(t *testing.T) {
	w := new(fixture)
	week := w.add(-216, -48, wholeDay)
	done := w.add(-48, -24, wholeDay)
	marked := w.add(-24, 0, func(b *manifest.Block) { b.NoCompact = "by hand" })
	beside := w.add(-24, 0, wholeDay)
	base := w.add(0, 24, wholeDay)
	late := w.add(2, 4, samples(10))
	forDay := w.add(24, 26, merged)
	first, second := w.add(26, 28), w.add(26, 28)
	open := w.add(28, 30)

	var limits Limits
	p := w.at(30, 28, func(l *Limits) { limits = *l })
	fates := map[string]Disposition{}
	for i, f := range p.Dispositions(&w.m, limits) {
		fates[w.m.Blocks[i].ULID.String()] = f
	}
	require.Equal(t, DispositionDone, fates[done.String()].State)
	require.Equal(t, DispositionDone, fates[week.String()].State)
	require.Equal(t, DispositionSkipped, fates[marked.String()].State)
	require.Contains(t, fates[marked.String()].Reason, "by hand")
	require.Equal(t, DispositionDone, fates[beside.String()].State, "a skipped block is not a merge candidate")
	require.Equal(t, DispositionWaiting, fates[base.String()].State)
	require.Contains(t, fates[late.String()].Reason, "late samples")
	require.Equal(t, DispositionWaiting, fates[forDay.String()].State)
	require.Equal(t, t0.Add((48+3+2)*time.Hour).UnixMilli(), fates[forDay.String()].By,
		"end of the day, plus out-of-order window, plus two hours for uploads")
	require.Len(t, p.Jobs, 1)
	require.Equal(t, Disposition{State: DispositionPlanned, Reason: p.Jobs[0].Reason, Job: p.Jobs[0].ID},
		fates[first.String()])
	require.Equal(t, fates[first.String()], fates[second.String()])
	require.Equal(t, t0.Add(32*time.Hour).UnixMilli(), fates[open.String()].By)

	limits.Replicas = 1
	alone := p.Dispositions(&w.m, limits)[len(w.m.Blocks)-1]
	require.Equal(t, fates[forDay.String()], alone, "with one replica, no more blocks are expected for the range")
}

// TestDispositionsWithForeignCompactor checks that all waiting and planned blocks are skipped while
// another system is active.
func TestDispositionsWithForeignCompactor(t *testing.T) {
	w := new(fixture)
	w.add(-48, -24, wholeDay)
	foreign := w.add(24, 26)
	w.add(26, 28)
	w.add(26, 28)
	var limits Limits
	p := w.at(30, 28, func(l *Limits) {
		l.Foreign = map[ulid.ULID]string{foreign: "it has a mark"}
		limits = *l
	})
	require.Empty(t, p.Jobs)
	fates := p.Dispositions(&w.m, limits)
	require.Equal(t, DispositionDone, fates[0].State)
	for _, f := range fates[1:] {
		require.Equal(t, DispositionSkipped, f.State)
		require.Contains(t, f.Reason, "another program deletes")
	}
}
