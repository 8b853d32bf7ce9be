package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// The columns of the table. Each server of a row fills one column.
const (
	duramen     = "Duramen"
	defaultSync = "Duramen, default WAL sync"
	previous    = "before"
	singleNode  = "single node"
	prometheus  = "Prometheus"
	victoria    = "VM"
)

// row identifies a line of the table.
type row struct {
	name, unit string
	large      bool
}

// result is a measured row.
type result struct {
	row

	cpu map[string]float64 // CPU microseconds per unit, by column
}

// best returns the cheapest peer, and the ratio of Duramen to that peer. It returns "" and 0 if the
// row has no peer.
func (r result) best() (peer string, ratio float64) {
	for _, column := range []string{singleNode, prometheus, victoria} {
		if cpu := r.cpu[column]; cpu > 0 && r.cpu[duramen]/cpu > ratio {
			peer, ratio = column, r.cpu[duramen]/cpu
		}
	}
	return peer, ratio
}

func (r result) ratio() float64 {
	_, ratio := r.best()
	return ratio
}

// worstFirst returns a copy of results, sorted by descending ratio. Rows without a peer come last.
func worstFirst(results []result) []result {
	return slices.SortedStableFunc(slices.Values(results), func(a, b result) int {
		return cmp.Compare(b.ratio(), a.ratio())
	})
}

// formatTable returns the Markdown table. It omits empty columns.
func formatTable(results []result) string {
	var columns []string
	for _, column := range []string{duramen, defaultSync, previous, prometheus, victoria, singleNode} {
		if slices.ContainsFunc(results, func(r result) bool { return r.cpu[column] != 0 }) {
			columns = append(columns, column)
		}
	}

	var out strings.Builder
	fmt.Fprintf(&out, "| interface | CPU-µs per | %s | ratio | best peer |\n|---|---|%s--:|---|\n",
		strings.Join(columns, " | "), strings.Repeat("--:|", len(columns)))
	for _, r := range worstFirst(results) {
		cells := []string{r.name, r.unit}
		for _, column := range columns {
			cells = append(cells, formatNumber(r.cpu[column]))
		}
		peer, ratio := r.best()
		fmt.Fprintf(&out, "| %s | %s | %s |\n", strings.Join(cells, " | "), formatNumber(ratio), peer)
	}
	return out.String()
}

// formatNumber returns "" for 0, which means that nothing was measured.
func formatNumber(v float64) string {
	switch {
	case v == 0:
		return ""
	case v < 100:
		return fmt.Sprintf("%.2f", v)
	default:
		return fmt.Sprintf("%.0f", v)
	}
}

// formatSummary returns the geometric mean of the ratios and the worst rows, as a Markdown list.
// Cluster rows have their own line, because their ratio is not to another product.
func formatSummary(results []result) string {
	groups := map[string][]result{}
	logSum, compared := 0.0, 0
	for _, r := range worstFirst(results) {
		peer, ratio := r.best()
		group := "small"
		switch {
		case peer == "":
			continue
		case peer == singleNode:
			groups["cluster"] = append(groups["cluster"], r)
			continue
		case r.large:
			group = "large"
		}
		groups[group] = append(groups[group], r)
		logSum += math.Log(ratio)
		compared++
	}

	var out strings.Builder
	if compared > 0 {
		fmt.Fprintf(&out, "- Geometric mean of %d rows: %.2f\n", compared, math.Exp(logSum/float64(compared)))
	}
	for _, group := range []string{"small", "large", "cluster"} {
		if rows := groups[group]; len(rows) > 0 {
			fmt.Fprintf(&out, "- Worst %s row: %.2f (%s)\n", group, rows[0].ratio(), rows[0].name)
		}
	}
	return out.String()
}
