package plan

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestPackingSchedule(t *testing.T) {
	const start = 2900 * weekLength
	var (
		m   *manifest.Manifest
		l   Limits
		now int64
	)
	add := func(day int64, samples uint64) *manifest.Block {
		m.Blocks = append(m.Blocks, manifest.Block{
			ULID: ulid.ULID{15: byte(1 + len(m.Blocks))}, Level: 3, Samples: samples, Writer: manifest.CompactorWriter,
			MinTime: start + day*dayLength, MaxTime: start + (day+1)*dayLength,
		})
		return &m.Blocks[len(m.Blocks)-1]
	}
	deleteDay := func(day, createdAt int64) {
		m.Deletions = []manifest.Deletion{{
			ID: 1, MinTime: start + day*dayLength, MaxTime: start + day*dayLength + 1, CreatedAt: createdAt,
		}}
		m.NextDeletion = 2
	}
	packed := func() { m.Blocks[0].Packed = true }
	for name, c := range map[string]struct {
		change func()
		want   string
	}{
		"due":                  {func() {}, "rewrite packed,"},
		"too young":            {func() { now-- }, ""},
		"disabled":             {func() { l.PackAfter = 0 }, ""},
		"packed":               {packed, ""},
		"stays packed":         {func() { packed(); l.PackAfter = 0 }, ""},
		"unpack":               {func() { packed(); l.Unpack = true }, "rewrite plain,"},
		"unpack wins":          {func() { l.Unpack = true }, ""},
		"expiring":             {func() { l.Retention = 15 * 24 * time.Hour }, ""},
		"no-compact mark":      {func() { m.Blocks[0].NoCompact = "x" }, ""},
		"spans days":           {func() { m.Blocks[0].MinTime -= dayLength }, "rewrite packed,"},
		"just uploaded":        {func() { m.Blocks[0].Writer, m.Blocks[0].AddedAt = manifest.UploadWriter, now }, ""},
		"merge packs":          {func() { add(0, 1000) }, "late packed,"},
		"merge is pending":     {func() { add(0, 1).AddedAt = now }, ""},
		"cancelable deletion":  {func() { deleteDay(0, now) }, ""},
		"deletion packs":       {func() { deleteDay(0, now-dayLength) }, "rewrite packed,"},
		"deletion comes first": {func() { add(1, 1); deleteDay(1, now-dayLength) }, "rewrite ,rewrite packed,"},
		"rollup comes first": {
			func() { add(7, 1); add(13, 1); l.RollupInterval, now = time.Hour, now+3*dayLength },
			"rollup packed,rewrite packed,",
		},
	} {
		m, now = &manifest.Manifest{}, start+15*dayLength
		l = Limits{PackAfter: 14 * 24 * time.Hour, RewriteDelay: time.Hour}
		add(0, 1600)
		c.change()
		got := ""
		for _, j := range Make(m, time.UnixMilli(now), l).Jobs {
			got += string(j.Kind) + " " + string(j.Format) + ","
		}
		require.Equal(t, c.want, got, name)
	}
}
