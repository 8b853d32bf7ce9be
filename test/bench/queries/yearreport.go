package main

import (
	"fmt"
	"strings"
)

// maxBuildNanos is the target for the compactor's CPU time per float sample.
const maxBuildNanos = 70

// yearReport collects the rows of the Markdown tables that the years workload prints.
type yearReport struct{ queries, cold, builds, sizes, targets table }

// table holds the rows of a Markdown table.
type table []string

func (t *table) addf(format string, args ...any) { *t = append(*t, fmt.Sprintf(format, args...)) }

func (t *table) print(title, head string) {
	if len(*t) > 0 {
		fmt.Printf("\n### %s\n\n| %s |\n|---|%s\n| %s |\n",
			title, head, strings.Repeat("---|", strings.Count(head, "|")), strings.Join(*t, " |\n| "))
	}
}

// addTarget records a measurement and its upper limit. A limit of 0 means that there is no target.
func (p *yearReport) addTarget(name string, got, limit float64) {
	if limit == 0 {
		return
	}
	verdict := "met"
	if got > limit {
		verdict = "**missed**"
	}
	p.targets.addf("%s | %.4g | ≤ %g | %s", name, got, limit, verdict)
}

// addQuery records the costs of a row by server name. The servers must still be running.
func (p *yearReport) addQuery(r *yearRow, servers []*server, costs map[string][]cost) error {
	cpu := map[string]float64{}
	for _, s := range servers {
		u, err := s.usage()
		if err != nil {
			return err
		}
		c, peakMB := median(costs[s.name]), float64(u.Peak)/1e6
		cpu[s.name] = c.cpu.Seconds()
		p.queries.addf("%s | %s | %.3f | %.3f | %.0f", r.name, s.name, c.cpu.Seconds(), c.latency.Seconds(), peakMB)
		if s.name == rollupServer {
			p.addTarget(r.name+": peak memory, MB", peakMB, r.peakMB)
		}
		if isDuramen(s.name) {
			p.addTarget(r.name+": answered by "+s.name+", peak memory, MiB",
				float64(u.Peak>>20), float64(r.memoryBytes>>20))
		}
	}

	compare := func(name string, limit float64) {
		if cpu[rollupServer] > 0 && cpu[name] > 0 {
			p.addTarget(r.name+": CPU time relative to "+name, cpu[rollupServer]/cpu[name], limit)
		}
	}
	compare(rawServer, r.ofRaw)
	compare(victoriaServer, r.ofVictoria)
	return nil
}

func (p *yearReport) addBuild(r *yearRow, b rollupBuild) {
	name, nanos := r.data.name, float64(b.CPU)/float64(b.Samples)
	if r.retention {
		name += ", including the rewrites for retention"
	} else if !r.data.native {
		p.addTarget("rollup build at "+name+": CPU-ns per sample", nanos, maxBuildNanos)
	}
	p.builds.addf("%s | %d | %d | %.1f | %.1f | %.1f | %.0f", name, b.Rollups, b.RawDays, float64(b.Samples)/1e6,
		float64(b.RollupBytes)/1e6, 100*float64(b.RollupBytes)/float64(b.BlockBytes), nanos)
}

func (p *yearReport) print() {
	p.queries.print("Queries on a directory (identical results, except from VictoriaMetrics)",
		"row | server | CPU-s | wait-s | peak MB")
	p.cold.print(fmt.Sprintf("Queries on S3 with %s of added latency", s3Latency),
		"row | server | cold reads | round trips | MB read | cold CPU-s | cold wait-s | peak MB | repeated wait-s")
	p.builds.print("Rollups of the generated data",
		"data | rollups | days without rollup | million samples | MB | % of blocks | CPU-ns per sample")
	p.sizes.print("Rollups of real metrics", "interval | series | constant | raw bytes per sample | % of raw chunks")
	p.targets.print("Targets", "measurement | result | target | verdict")
}
