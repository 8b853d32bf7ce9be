package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/test/e2e/client"
)

// measurement runs the queries of a workload against servers, and tracks which samples the servers
// have received.
type measurement struct {
	workload

	file string // path of the file that persists the load plan between runs
	sent int    // number of scrapes sent so far
	plan *loadplan.Plan
}

// column holds the measurements for one column group of the result table.
type column struct {
	*server

	title    string
	uncached bool    // bypass the result cache
	baseline *column // column against which CPU time is compared
	costs    [][]cost
}

// cost is the server CPU time and the latency of one query.
type cost struct{ cpu, latency time.Duration }

// prepare creates the load plan, or restores the plan of an earlier run. In a new plan the samples
// end at the current time. For a refresh workload they end one hour earlier, to leave room for the
// samples that each refresh adds.
func (m *measurement) prepare() error {
	cfg := loadplan.Config{
		Seed: 1, Tenants: []string{""}, Series: m.series, Interval: m.interval, Scrapes: m.scrapes, PerRequest: 2000,
		Protocols: []client.Version{client.V1}, Unnamed: true,
	}
	end := time.Now()
	if m.refreshed {
		end = end.Add(-time.Hour)
	}
	cfg.Start = end.Add(-m.interval * time.Duration(m.scrapes)).UnixMilli()

	data, err := os.ReadFile(m.file)
	if err == nil {
		err = json.Unmarshal(data, &cfg)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if m.plan, err = loadplan.New(cfg); err != nil {
		return err
	}
	return m.saveProgress(cfg.Scrapes)
}

// saveProgress records the number of scrapes sent, and persists it with the load plan.
func (m *measurement) saveProgress(scrapes int) error {
	m.sent = scrapes
	cfg := m.plan.Config()
	cfg.Scrapes = scrapes
	data, err := json.Marshal(cfg)
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(filepath.Dir(m.file), 0o755), os.WriteFile(m.file, data, 0o644))
}

func (m *measurement) describe() string {
	cfg := m.plan.Config()
	return fmt.Sprintf("%d series × %d samples every %s", cfg.Series, cfg.Scrapes, cfg.Interval)
}

func (m *measurement) load(ctx context.Context, s *server) error { return s.load(ctx, m.plan.Config()) }

// warmUp waits for compactions, and then fills the caches of every querier.
func (m *measurement) warmUp(ctx context.Context, servers []*server) error {
	if err := waitForIdle(ctx, servers); err != nil {
		return err
	}
	rounds := 0
	for _, s := range servers {
		rounds = max(rounds, len(s.frontends))
	}
	_, err := m.runRounds(ctx, servers, rounds)
	return err
}

// measure prints the median cost of each query.
func (m *measurement) measure(ctx context.Context, servers []*server, rounds int) error {
	columns, err := m.runRounds(ctx, servers, rounds)
	if err != nil {
		return err
	}
	names := make([]string, len(m.queries))
	for i := range m.queries {
		names[i] = m.queries[i].name()
	}
	report(names, columns)
	return nil
}

// scrapesPerRefresh returns the number of scrapes in one query step.
func (m *measurement) scrapesPerRefresh() int { return int(m.queries[0].step / m.interval) }

// runRounds sends every query to every server for the given number of rounds, and records the costs.
// It returns an error if two Prometheus-compatible servers return different results.
func (m *measurement) runRounds(ctx context.Context, servers []*server, rounds int) ([]*column, error) {
	columns := m.columns(servers)
	for round := range rounds {
		if m.refreshed {
			for _, s := range servers {
				if err := s.send(ctx, m.plan, m.sent, m.sent+m.scrapesPerRefresh()); err != nil {
					return nil, fmt.Errorf("%s: %w", s.name, err)
				}
			}
			if err := m.saveProgress(m.sent + m.scrapesPerRefresh()); err != nil {
				return nil, err
			}
		}

		for i := range m.queries {
			url, want := m.queries[i].url(m.plan.Begin(m.sent), m.plan.Generator(0).Pod(0)), ""
			for _, c := range columns {
				response, took, err := c.runQuery(ctx, round, url, c.uncached)
				if err == nil {
					response, err = normalizeResponse(response)
				}
				if err == nil && c.exact {
					want = cmp.Or(want, response)
					err = difference(want, response)
				}
				if err != nil {
					return nil, fmt.Errorf("%s, %s: %w", c.title, m.queries[i].name(), err)
				}
				c.costs[i] = append(c.costs[i], took)
			}
		}
	}
	return columns, nil
}

// columns returns one column per server. For a refresh workload it returns two per server, for the
// uncached query and for the refresh.
func (m *measurement) columns(servers []*server) (all []*column) {
	for _, s := range servers {
		c := &column{server: s, title: s.name, uncached: true, costs: make([][]cost, len(m.queries))}
		all = append(all, c)
		if c.baseline = all[0]; m.refreshed {
			c.baseline = c
			all = append(all,
				&column{server: s, title: s.name + " again", baseline: c, costs: make([][]cost, len(m.queries))})
		}
	}
	return all
}

// report prints a Markdown table with the median costs of each named row, their sums, and the CPU time
// relative to the baseline.
func report(names []string, columns []*column) {
	head, rule := "| |", "|---|"
	for _, c := range columns {
		head, rule = head+" "+c.title+" CPU-ms | × | wait-ms |", rule+"---|---|---|"
	}
	fmt.Printf("%s\n%s\n", head, rule)

	row := func(name string, costs func(*column) cost) {
		fmt.Printf("| %s |", name)
		for _, column := range columns {
			c := costs(column)
			fmt.Printf(" %.1f | %.3f | %.1f |",
				float64(c.cpu)/1e6, float64(c.cpu)/float64(costs(column.baseline).cpu), float64(c.latency)/1e6)
		}
		fmt.Println()
	}
	for i, name := range names {
		row(name, func(c *column) cost { return median(c.costs[i]) })
	}
	row("all", func(c *column) (sum cost) {
		for _, costs := range c.costs {
			m := median(costs)
			sum.cpu, sum.latency = sum.cpu+m.cpu, sum.latency+m.latency
		}
		return sum
	})
}

// reportMemory prints the peak resident memory of each server.
func reportMemory(servers []*server) error {
	fmt.Print("\npeak memory")
	for _, s := range servers {
		u, err := s.usage()
		if err != nil {
			return err
		}
		fmt.Printf(", %s %d MiB", s.name, u.Peak>>20)
	}
	fmt.Println()
	return nil
}

// median returns the median CPU time and the median latency, which are computed independently.
func median(costs []cost) (m cost) {
	cpu, latency := make([]time.Duration, len(costs)), make([]time.Duration, len(costs))
	for i, c := range costs {
		cpu[i], latency[i] = c.cpu, c.latency
	}
	slices.Sort(cpu)
	slices.Sort(latency)
	return cost{cpu[len(cpu)/2], latency[len(latency)/2]}
}
