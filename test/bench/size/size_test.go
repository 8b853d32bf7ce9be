package main

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/e2e/process"
)

// weekStart is in the past, so that VictoriaMetrics accepts the samples.
const weekStart = 2800 * rollup.Week

// counter returns a series of n samples at 5 seconds. Every tenth scrape is 7 ms late.
func counter(name string, start int64, n int) series {
	points := make([]promql.FPoint, n)
	for i := range points {
		points[i] = promql.FPoint{T: start + int64(i)*5000, F: float64(i*i%97+100*i) / 100}
		if i%10 == 9 {
			points[i].T += 7
		}
	}
	return fixed(name, points...)
}

func fixed(name string, points ...promql.FPoint) series {
	return series{labels.FromStrings(labels.MetricName, name), func() []promql.FPoint { return points }}
}

// writeBlocks returns a directory with the blocks of data, and the directories of these blocks.
func writeBlocks(t *testing.T, data ...series) (dir string, blockDirs []string) {
	t.Helper()
	root := t.TempDir()
	bkt, err := bucket.NewFilesystem(root)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, bkt.Close()) })
	blocks, err := store{bucket: bkt}.writeDays(t.Context(), data)
	require.NoError(t, err)
	dir = root + "/" + tenantID
	for _, b := range blocks {
		blockDirs = append(blockDirs, dir+"/"+b.ULID.String())
	}
	return dir, blockDirs
}

// printedSizes are the columns of a printed row.
type printedSizes struct{ chunks, indexes, rollups, total float64 }

// printed runs the measurement, and returns its output and the rows by format.
func printed(t *testing.T, o options) (string, map[string]printedSizes) {
	t.Helper()
	var out strings.Builder
	require.NoError(t, measure(t.Context(), &out, o, t.TempDir()))
	rows := map[string]printedSizes{}
	pattern := regexp.MustCompile(`\| (.+) \| ([\d.]+) \| ([\d.]+) \| ([\d.]+) \| ([\d.]+) \|`)
	for _, m := range pattern.FindAllStringSubmatch(out.String(), -1) {
		var r printedSizes
		for i, cell := range []*float64{&r.chunks, &r.indexes, &r.rollups, &r.total} {
			var err error
			*cell, err = strconv.ParseFloat(m[2+i], 64)
			require.NoError(t, err)
		}
		require.InDelta(t, r.chunks+r.indexes+r.rollups, r.total, 0.002, m[0])
		rows[m[1]] = r
	}
	return out.String(), rows
}

func TestSizesOfBlocksAcrossTwoWeeks(t *testing.T) {
	var data []series
	for i := range 10 {
		data = append(data, counter("a"+strconv.Itoa(i)+"_total", weekStart-1000*5000, 2000))
	}
	dir, blockDirs := writeBlocks(t, data...)
	require.Len(t, blockDirs, 2)

	out, rows := printed(t, options{blocks: dir})
	require.Contains(t, out, "10 series, 20000 samples.")
	require.Len(t, rows, 3)
	prometheus, plain, packed := rows["Prometheus"], rows["Duramen, plain"], rows["Duramen, packed"]
	require.Equal(t, prometheus.chunks, plain.chunks)
	require.Greater(t, plain.indexes, prometheus.indexes, "Duramen adds a series index")
	require.Zero(t, prometheus.rollups)
	require.Positive(t, packed.rollups)
	require.Less(t, packed.rollups, plain.rollups)
	require.Less(t, packed.chunks, plain.chunks/2)
}

func TestVerifyDetectsEveryChange(t *testing.T) {
	a, b := fixed("a", promql.FPoint{T: 1, F: 0}), fixed("b", promql.FPoint{T: 1, F: math.NaN()})
	_, dirs := writeBlocks(t, a, b)
	require.NoError(t, verify(t.Context(), dirs, []series{a, b}))

	otherNaN := math.Float64frombits(math.Float64bits(math.NaN()) + 2)
	for name, want := range map[string][]series{
		"sign of zero":   {fixed("a", promql.FPoint{T: 1, F: math.Copysign(0, -1)}), b},
		"NaN payload":    {a, fixed("b", promql.FPoint{T: 1, F: otherNaN})},
		"timestamp":      {fixed("a", promql.FPoint{T: 2}), b},
		"labels":         {fixed("other", a.points()...), b},
		"missing series": {a, b, fixed("c", a.points()...)},
		"extra series":   {a},
	} {
		require.Error(t, verify(t.Context(), dirs, want), name)
	}
}

func TestWholeDayKeepsValuesAndDelays(t *testing.T) {
	long := counter("long", weekStart, minRepeatedSamples)
	recorded := []series{long, counter("other", weekStart, 300), counter("short", weekStart, minRepeatedSamples-1)}
	data, err := repeatForDay(recorded, regexp.MustCompile("long|short"), 2)
	require.NoError(t, err)
	require.Len(t, data, 2)

	points := data[0].points()
	require.Len(t, points, 5760)
	require.Equal(t, promql.FPoint{T: weekStart + 5000 + 209*15_000 + 7, F: long.points()[9].F}, points[209])
	require.False(t, slices.Contains(data[1].points(), points[209]), "each copy has its own timestamps")
}

func TestWholeDayOmitsVictoriaMetrics(t *testing.T) {
	dir, _ := writeBlocks(t, counter("a", weekStart, 300))
	o, err := parseFlags([]string{"-blocks=" + dir, "-whole-day"})
	require.NoError(t, err)
	o.victoriaMetrics = "must-not-start"
	out, rows := printed(t, o)
	require.Contains(t, out, "1 series, 5760 samples.")
	require.Len(t, rows, 3)
}

func TestVictoriaMetricsMustStoreAllSamples(t *testing.T) {
	binary, err := process.Tool("victoria-metrics")
	if err != nil {
		t.Skip(err)
	}
	dir, _ := writeBlocks(t, counter("a", weekStart, 2000))
	_, rows := printed(t, options{blocks: dir, victoriaMetrics: binary})
	require.Positive(t, rows["VictoriaMetrics"].chunks)
	require.Less(t, rows["VictoriaMetrics"].chunks, rows["Prometheus"].chunks)

	future := counter("b", time.Now().AddDate(1, 0, 0).UnixMilli(), 5)
	_, err = measureVictoriaMetrics(t.Context(), binary, []series{counter("a", weekStart, 10), future}, t.TempDir())
	require.ErrorContains(t, err, "only 10 of 15 samples were stored")
}

func TestDirectoryWithoutBlocksIsRejected(t *testing.T) {
	_, _, err := load(t.Context(), t.TempDir())
	require.ErrorContains(t, err, "contains no TSDB blocks")
}
