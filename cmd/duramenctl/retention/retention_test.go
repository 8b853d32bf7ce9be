package retention

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/blockgen"
)

func TestPlanReportsEachRule(t *testing.T) {
	const day, chunkBytes = 86_400_000, 100
	dir := t.TempDir()
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer bkt.Close()
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	for mint := int64(day); mint < 5*day; mint += day {
		var series []blockgen.Series
		for _, name := range []string{"a", "b", "c", "d"} {
			// The length, the encoding and the checksum of a chunk take 6 bytes.
			data := append([]byte{0, 1}, make([]byte, chunkBytes-8)...)
			series = append(series, blockgen.Series{Labels: labels.FromStrings("job", name), Chunks: []blockgen.Chunk{
				{MinTime: mint, MaxTime: mint, Encoding: chunkenc.EncXOR, Data: data, Samples: 1},
			}})
		}
		options := blockgen.Options{ULID: blockgen.ULID(mint, 0), MinTime: mint, MaxTime: mint + day}
		b, err := blockgen.Build(options, series)
		require.NoError(t, err)
		require.NoError(t, b.Put(t.Context(), bkt, "acme"))
		_, err = owner.Add(t.Context(), "acme", b.Entry)
		require.NoError(t, err)
	}
	plan := func(wantCode int, args ...string) string {
		var out bytes.Buffer
		args = append([]string{"plan", "-bucket=" + dir, "-at=1970-01-06T00:00:00Z", "-retention=2d"}, args...)
		require.Equal(t, wantCode, cli.Main(t.Context(), Command(), args, cli.Env{Stdout: &out, Stderr: &out}), &out)
		return out.String()
	}

	const rules = `-rules=[{match: '{job="a"}', keep: 3d}, {match: '{job=~"a|b|d"}', keep: 1d}, {match: x, keep: 0}]`
	var r report
	require.NoError(t, json.Unmarshal([]byte(plan(0, rules, "-format=json", "acme")), &r))
	var got [][3]int64
	for _, u := range r.Rules {
		got = append(got, [3]int64{u.Series, u.Bytes, u.ExpiredBytes})
	}
	require.Equal(t, [][3]int64{{1, 400, 100}, {2, 800, 600}, {}, {1, 400, 200}}, got)
	text := plan(0, rules, "acme")
	require.Contains(t, text, "of 4 blocks, 2 would be rewritten and 1 dropped")
	require.Regexp(t, `"x"} +forever +0 .*\(no series\)`, text)

	require.Contains(t, plan(2, "acme"), "at least one rule")
	require.Contains(t, plan(1, rules, "other"), "no manifest")
	require.NoError(t, bkt.Delete(t.Context(), block.Key("acme", blockgen.ULID(day, 0), block.IndexName)))
	require.NotContains(t, plan(1, rules, "acme"), "RULE", "a partial result must not be printed")
}

func TestPlanRejectsAmbiguousFlags(t *testing.T) {
	for flag, want := range map[string]string{
		"-config=duramen.yaml":           "-retention is required",
		"-at=30d":                        "+30d",
		"-rules=[{match: up, keep: 6m}]": "m means minutes",
	} {
		var out bytes.Buffer
		args := []string{"plan", "-rules=[{match: up, keep: 1d}]", flag, "acme"}
		require.Equal(t, 2, cli.Main(t.Context(), Command(), args, cli.Env{Stdout: &out, Stderr: &out}), &out)
		require.Contains(t, out.String(), want)
	}
}

func TestSeriesOfDisjointShardsAreSummed(t *testing.T) {
	for want, shards := range map[int64][]string{
		10: {"", ""},
		20: {"hash_1_of_2", "hash_2_of_2", "hash_2_of_2", ""},
		30: {"hash_1_of_2", "hash_2_of_4", "hash_4_of_4"},
		40: {"1_of_4", "2_of_4", "3_of_4", "4_of_4"},
	} {
		u := ruleUsage{days: map[int64]shardSeries{}}
		for i, shard := range shards {
			u.addSeries(&manifest.Block{MinTime: int64(i), Shard: shard}, 10)
			u.addSeries(&manifest.Block{MinTime: 86_400_000, Shard: shard}, 99)
		}
		require.Equal(t, want, u.days[0].total(manifest.HashShard{Count: 1}), shards)
	}
}
