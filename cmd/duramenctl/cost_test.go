package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

//go:generate go test . -run TestCostTableIsFresh -update

var update = flag.Bool("update", false, "Regenerate the cost table in the documentation.")

type costReport struct {
	Items []struct {
		Name     string
		Quantity float64
		Dollars  float64 `json:"dollars_per_month"`
	}
	Dollars      float64 `json:"dollars_per_month"`
	Extrapolated bool
}

func estimateCost(t *testing.T, args ...string) (r costReport) {
	t.Helper()
	code, out, errs := command("cost", "-format=json")(t, args...)
	require.Equal(t, cli.ExitOK, code, errs)
	require.NoError(t, json.Unmarshal([]byte(out), &r))
	return r
}

// roundCostInputs has 1 Mi samples per second, so that the test can be calculated by hand.
const roundCostInputs = `-series=10485760 -scrape-interval=10s -retention=100d -rule-evaluations=600
	-dashboard-queries=60 -price.core=2 -price.memory=3 -price.disk=5 -price.bucket=7 -price.bucket-writes=11
	-price.bucket-reads=13 -price.cross-zone=17 -assume.utilization=0.5 -assume.series-memory-fraction=0.25
	-assume.memory-per-core=100 -assume.series-per-node=6e6 -assume.cluster-query-factor=4
	-assume.bucket-reads-per-query=3 -measured.plain-bytes=2 -measured.packed-bytes=0.5 -measured.pack-ns=3000
	-measured.memory-bytes=2048 -measured.wal-bytes=10 -measured.index-bytes=512 -measured.single-write-ns=1000
	-measured.cluster-write-ns=6000 -measured.flush-ns=1000 -measured.compaction-ns=1000 -measured.rollup-ns=2000
	-measured.rule-ms=10 -measured.query-ms=200 -measured.node-requests=100 -measured.cross-zone-sample-bytes=8
	-measured.cross-zone-rule-bytes=1000 -measured.cross-zone-query-bytes=5000`

func TestCostMatchesManualCalculation(t *testing.T) {
	const (
		seconds    = 730 * 3600.0 // per month
		rules      = 104.8576     // per second
		dashboards = rules / 10
		gibPerDay  = 86400.0 / 1024 // at 1 byte per sample
		// A write carries 64/6 MiB, and a read 4 MiB.
		writesPerByte, readsPerByte = seconds * 6 / 64, seconds / 4
		queryReads                  = 3 * dashboards * seconds
		crossZone                   = (8<<20 + 1000*rules + 5000*dashboards) * seconds / (1 << 30)
	)
	// A zone has 2 nodes and 80 GiB of memory. Its disks hold 105.5 GiB of WAL, 84.4 GiB of blocks and 30 GiB of
	// indexes at half their size, and 20 GiB of caches. Queries use 3.15 cores on a single node.
	for flags, want := range map[string][]float64{
		// Samples use 14.7 cores, and queries 12.6.
		"-zones=3": {
			57, 240, 1380, 200 * gibPerDay,
			(12*writesPerByte + 6*73_000) / 1000, (18*readsPerByte + queryReads) / 1000, crossZone,
		},
		// Packing uses 3.1 more cores.
		"-pack-blocks-after=20d": {
			63, 240, 1380, (20*2 + 80*0.5) * gibPerDay,
			(12.5*writesPerByte + 6*73_000) / 1000, (20.5*readsPerByte + queryReads) / 1000, crossZone,
		},
		// Samples use 7.3 cores.
		"-zones=1": {
			21, 80, 460, 200 * gibPerDay,
			(8*writesPerByte + 2*73_000) / 1000, (14*readsPerByte + queryReads) / 1000, 0,
		},
	} {
		r := estimateCost(t, strings.Fields(roundCostInputs+" "+flags)...)
		require.Len(t, r.Items, len(want))
		total := 0.0
		for i, price := range []float64{2, 3, 5, 7, 11, 13, 17} {
			require.InDelta(t, want[i], r.Items[i].Quantity, 1e-3, "%s: %s", flags, r.Items[i].Name)
			require.InDelta(t, want[i]*price, r.Items[i].Dollars, 1e-3, "%s: %s", flags, r.Items[i].Name)
			total += want[i] * price
		}
		require.InDelta(t, total, r.Dollars, 1e-3, flags)
	}
}

func TestCostOfChurnAndTenants(t *testing.T) {
	quantities := func(flags string) (all []float64) {
		for _, item := range estimateCost(t, strings.Fields(roundCostInputs+" -zones=1 "+flags)...).Items {
			all = append(all, item.Quantity)
		}
		return all
	}
	const cores, memory, bucket = 0, 1, 3
	// Without churn, the series need 80 GiB. Ended series stay for 3 hours, or for 51 minutes with early compactions.
	for churn, want := range map[string]float64{"0.125": 110, "0.5": 160, "2": 216} {
		require.InDelta(t, want, quantities("-churn=" + churn)[memory], 1, churn)
	}
	require.Equal(t, 84.0, quantities("-tenants=1025 -measured.tenant-bytes=1048576")[memory])

	// 5,825 new series per second use 5.8 cores. Each hour adds 10 GiB of indexes.
	steady, churned := quantities(""), quantities("-churn=2 -measured.new-series-us=1000")
	require.Equal(t, 12.0, churned[cores]-steady[cores])
	require.InDelta(t, 100*24*10, churned[bucket]-steady[bucket], 1e-3)
}

func TestCostAddsCoresForMemory(t *testing.T) {
	r := estimateCost(t, strings.Fields(roundCostInputs+" -assume.memory-per-core=2")...)
	require.Equal(t, 120.0, r.Items[0].Quantity)
}

func TestCostIgnoresPackingAfterRetention(t *testing.T) {
	require.Equal(t, estimateCost(t, "-retention=10d"), estimateCost(t, "-retention=10d", "-pack-blocks-after=14d"))
}

func TestCostStatesAssumptionsAndSources(t *testing.T) {
	_, out, _ := command("cost")(t, "-price.core=30")
	require.Contains(t, out, "A month has 730 hours.")
	require.Regexp(t, `-price.core +30 +command line\n`, out)
	require.Regexp(t, `-price.disk +0.08 +example list price\n`, out)
	require.Regexp(t, `-measured.packed-bytes +[\d.]+ +make bench NAME=size\n`, out)
	require.NotContains(t, out, "extrapolation")
	require.False(t, estimateCost(t).Extrapolated)

	_, out, _ = command("cost")(t, "-series=1000001")
	require.Contains(t, out, "extrapolation")
	require.True(t, estimateCost(t, "-series=1000001").Extrapolated)
}

func TestCostRejectsInvalidInput(t *testing.T) {
	for _, arg := range []string{
		"-churn=-1", "-tenants=0", "-tenants=2e6", "-tenants=2.5",
		"-series=0", "-series=1.5", "-series=1e300", "-series=many", "-zones=0", "-zones=2", "-scrape-interval=0",
		"-scrape-interval=2y", "-retention=0s", "-retention=13m", "-pack-blocks-after=-24h", "-pack-blocks-after=14m",
		"-price.core=-1", "-price.bucket=NaN", "-measured.plain-bytes=Inf", "-assume.utilization=0",
		"-assume.utilization=50", "-assume.series-memory-fraction=0", "-assume.memory-per-core=0",
		"-assume.series-per-node=0", "-format=xml",
	} {
		code, out, errs := command("cost")(t, arg)
		require.Equal(t, cli.ExitUsage, code, arg)
		require.Empty(t, out, arg)
		name, _, _ := strings.Cut(arg, "=")
		require.Contains(t, errs, name, arg)
	}
}

// dollars rounds v to an integer with thousands separators.
func dollars(v float64) string {
	text := fmt.Sprintf("%.0f", v)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// TestCostTableIsFresh checks that the table in the documentation equals the output of the command.
func TestCostTableIsFresh(t *testing.T) {
	const path = "../../docs/operations/capacity-planning.md"

	rows := []string{"| Dollars per month |", "|---|"}
	for _, millions := range []int{1, 10, 100} {
		for _, packing := range [][2]string{{"0", ""}, {"14d", ", packed"}} {
			r := estimateCost(t, fmt.Sprintf("-series=%de6", millions), "-pack-blocks-after="+packing[0])
			names, column := []string{}, []string{}
			for _, item := range r.Items {
				names, column = append(names, item.Name), append(column, dollars(item.Dollars))
			}
			basis := map[bool]string{false: "calculated", true: "extrapolated"}[r.Extrapolated]
			names, column = append(names, "**Total**", "Basis"), append(column, "**"+dollars(r.Dollars)+"**", basis)

			for _, name := range names[len(rows)-2:] {
				rows = append(rows, "| "+name+" |")
			}
			rows[0] += fmt.Sprintf(" %d million%s |", millions, packing[1])
			rows[1] += "---|"
			for i, cell := range column {
				rows[2+i] += " " + cell + " |"
			}
		}
	}
	want := strings.Join(rows, "\n") + "\n"

	page, err := os.ReadFile(path)
	require.NoError(t, err)
	at := regexp.MustCompile(`(?m)^\| Dollars per month \|.*\n(\|.*\n)*`).FindIndex(page)
	require.NotNil(t, at, "%s has no cost table", path)
	if *update {
		require.NoError(t, os.WriteFile(path, slices.Concat(page[:at[0]], []byte(want), page[at[1]:]), 0o644))
		return
	}
	require.Equal(t, want, string(page[at[0]:at[1]]), "run `make generate`")
}
