package plan

import (
	"math"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestRollupSchedule(t *testing.T) {
	const start = 2900 * weekLength
	var (
		m   *manifest.Manifest
		l   Limits
		now int64
	)
	add := func(day int64, samples uint64) {
		m.Blocks = append(m.Blocks, manifest.Block{
			ULID: ulid.ULID{15: byte(1 + len(m.Blocks))}, Level: 3, Samples: samples,
			MinTime: start + day*dayLength, MaxTime: start + (day+1)*dayLength,
		})
	}
	built := func() {
		m.Rollups = []manifest.Rollup{{
			MinTime: start, Interval: 3_600_000, Blocks: []ulid.ULID{m.Blocks[0].ULID}, Samples: 1600, AddedAt: now,
		}}
	}
	for name, c := range map[string]struct {
		change func()
		want   State
	}{
		"due":               {func() {}, StateReady},
		"too early":         {func() { now-- }, StateOpen},
		"partly uploaded":   {func() { m.Blocks[0].AddedAt = now }, StateOpen},
		"fully uploaded":    {func() { add(6, 1); m.Blocks[1].AddedAt = now }, StateReady},
		"short new block":   {func() { add(6, 1); m.Blocks[0].AddedAt, m.Blocks[0].MaxTime = now, start+1 }, StateOpen},
		"merge is due":      {func() { add(0, 1600) }, StateOpen},
		"expiring":          {func() { l.Retention = 8 * 24 * time.Hour }, StateOpen},
		"retained":          {func() { l.Retention = 10 * 24 * time.Hour }, StateReady},
		"corrupt block":     {func() { l.Excluded = map[ulid.ULID]string{m.Blocks[0].ULID: "x"} }, StateHeld},
		"foreign compactor": {func() { l.Foreign = map[ulid.ULID]string{m.Blocks[0].ULID: "x"} }, StateHeld},
		"up to date":        {built, StateDone},
		"other interval":    {func() { built(); l.RollupInterval /= 2 }, StateReady},
		"few late samples":  {func() { built(); add(1, 100) }, StateOpen},
		"a day later":       {func() { built(); add(1, 100); now += dayLength }, StateReady},
		"requested run":     {func() { built(); add(1, 100); l.DontWait = true }, StateReady},
		"many late samples": {func() { built(); add(1, 101) }, StateReady},
	} {
		m, l, now = &manifest.Manifest{}, Limits{RollupInterval: time.Hour}, start+8*dayLength
		add(0, 1600)
		c.change()
		p := Make(m, time.UnixMilli(now), l)
		require.Len(t, p.Weeks, 1, name)
		require.Equal(t, c.want, p.Weeks[0].State, name)
		require.Equal(t, c.want == StateReady, len(p.Jobs) > 0 && p.Jobs[len(p.Jobs)-1].Kind == KindRollup, name)
	}
}

func TestRollupsOfLongBlock(t *testing.T) {
	m := &manifest.Manifest{Blocks: []manifest.Block{{MinTime: -1, MaxTime: 2 * weekLength}}}
	now, l := time.UnixMilli(2900*weekLength), Limits{RollupInterval: time.Hour}
	jobs := Make(m, now, l).Jobs
	require.Len(t, jobs, 3)
	require.Equal(t, []int64{weekLength, 0, -weekLength}, []int64{jobs[0].MinTime, jobs[1].MinTime, jobs[2].MinTime})
	require.NotEqual(t, jobs[0].ID, jobs[1].ID)

	m.Blocks[0].MinTime, m.Blocks[0].MaxTime = math.MinInt64, math.MaxInt64
	require.LessOrEqual(t, len(Make(m, now, l).Jobs), maxBlockWeeks)
}
