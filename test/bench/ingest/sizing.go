package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	// sizingInterval is the scrape interval to which all figures of the sizing report apply.
	sizingInterval = 15 * time.Second
	// An ingester keeps about walHours of WAL and blockHours of blocks on its disk.
	walHours, blockHours = 3, 12
	// blocksPerDay is the number of blocks that an ingester uploads per tenant and day.
	blocksPerDay = 12
)

// sizingRun is one measurement of the sizing report.
type sizingRun struct {
	server          string // key of clusters
	series, scrapes int
}

// sizingRuns returns the measurements of the report. Only the first run lasts for a whole 2-hour
// block, so only its chunks have a realistic size. The other runs are shorter to save time.
func sizingRuns() []sizingRun {
	return []sizingRun{
		{"duramen", 100_000, 480}, {"duramen", 1_000_000, 24}, {"separate", 100_000, 60}, {"separate", 1_000_000, 8},
	}
}

// footprint is the resource usage of one process. The values per sample exclude series creation.
type footprint struct {
	role string
	sizingRun

	cpuPerSample   float64 // seconds
	peakRSS        float64 // bytes, including a flush
	flushCPU       time.Duration
	walPerSample   float64 // bytes
	chunkPerSample float64 // bytes in the bucket
	indexPerSeries float64 // bytes in the bucket per block, for all files except chunks
	netPerSample   float64 // bytes received from clients or distributors
}

// printSizing measures all runs and prints the tables of docs/operations/capacity-planning.md.
func (l load) printSizing(ctx context.Context) error {
	fmt.Printf("Remote write 1.0, %d samples per request, %s between samples, %d CPUs, %s\n\n",
		l.perRequest, sizingInterval, runtime.NumCPU(), runtime.Version())
	fmt.Println("Measured:\n\n| process | active series | samples per series | CPU µs per sample | peak RSS MiB " +
		"| flush CPU s | WAL bytes per sample | chunk bytes per sample | index bytes per series " +
		"| received bytes per sample |\n|---|---|---|---|---|---|---|---|---|---|")
	var all []footprint
	for _, run := range sizingRuns() {
		l.series, l.scrapes, l.interval = run.series, run.scrapes, sizingInterval
		measured, err := l.measureFootprints(ctx, run)
		if err != nil {
			return fmt.Errorf("%s with %d series: %w", run.server, run.series, err)
		}
		for _, f := range measured {
			fmt.Printf("| %s | %d | %d | %.2f | %.0f | %.1f | %.1f | %.2f | %.0f | %.1f |\n",
				f.role, f.series, f.scrapes, f.cpuPerSample*1e6, f.peakRSS/(1<<20), f.flushCPU.Seconds(),
				f.walPerSample, f.chunkPerSample, f.indexPerSeries, f.netPerSample)
		}
		all = append(all, measured...)
	}

	fmt.Println("\nCalculated from the measurements:\n\n| process | active series | basis | write CPU cores " +
		"| peak RSS GiB | WAL GiB per hour | disk GiB | bucket GiB per day | received Mbit/s |\n" +
		"|---|---|---|---|---|---|---|---|---|")
	largest := slices.DeleteFunc(slices.Clone(all), func(f footprint) bool { return f.series < 1_000_000 })
	for _, f := range all {
		fmt.Println(f.projectedRow(f.series, all[0]))
	}
	for _, f := range largest {
		fmt.Println(f.projectedRow(10*f.series, all[0]))
	}
	return nil
}

// projectedRow formats the usage of a process with the given number of active series. Block sizes
// come from the run wholeBlock.
func (f footprint) projectedRow(series int, wholeBlock footprint) string {
	const gib = 1 << 30
	perSecond := float64(series) / sizingInterval.Seconds()
	wal, bucket := f.walPerSample*perSecond*3600, 0.0
	if wal > 0 {
		bucket = wholeBlock.chunkPerSample*perSecond*86400 + wholeBlock.indexPerSeries*float64(series)*blocksPerDay
	}
	basis := "measured"
	if series != f.series {
		basis = "extrapolated"
	}
	return fmt.Sprintf("| %s | %d | %s | %.3f | %.2f | %.2f | %.1f | %.2f | %.1f |", f.role, series, basis,
		f.cpuPerSample*perSecond, f.peakRSS*float64(series)/float64(f.series)/gib, wal/gib,
		(wal*walHours+bucket*blockHours/24)/gib, bucket/gib, f.netPerSample*perSecond*8/1e6)
}

// counters holds the cumulative usage of a process at one moment.
type counters struct {
	cpu           time.Duration
	wal, received int64
}

// measureFootprints returns the footprint of a single node, or of the distributor and one ingester.
func (l load) measureFootprints(ctx context.Context, run sizingRun) ([]footprint, error) {
	dir, err := os.MkdirTemp("", "duramen-sizing-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	s, err := newServer(ctx, run.server, dir)
	if err != nil {
		return nil, err
	}
	defer s.frontends[0].CloseIdle()
	processes, _, err := s.start(ctx)
	defer kill(processes)
	if err != nil {
		return nil, err
	}

	// The first process holds the ingester, and the last process holds the distributor.
	roles, watched, addresses := []string{"single node"}, processes[:1], []string{hostPort(processes[0])}
	if front := processes[len(processes)-1]; len(processes) > 1 {
		roles, watched = []string{"ingester", "distributor"}, []*process.Process{processes[0], front}
		addresses = []string{s.replicaAddrs[0], hostPort(front)}
	}

	// The first scrapes create the series and fill the series caches.
	const warmUp = 2
	begin := time.Now().Add(-l.interval * time.Duration(l.scrapes))
	if _, err := l.sendScrapes(ctx, &s, begin, warmUp); err != nil {
		return nil, err
	}
	before, err := readCounters(ctx, dir, watched, addresses)
	if err != nil {
		return nil, err
	}
	plan, err := l.sendScrapes(ctx, &s, begin.Add(warmUp*l.interval), l.scrapes-warmUp)
	if err != nil {
		return nil, err
	}
	after, err := readCounters(ctx, dir, watched, addresses)
	if err != nil {
		return nil, err
	}

	ingester := client.Duramen(processes[0].URL, "bench")
	defer ingester.CloseIdle()
	ingester.HTTP.Timeout = 0 // A flush can take minutes.
	if a, err := ingester.Post(ctx, "/ingester/flush?tenant=bench&wait=true"); err != nil || a.Status != http.StatusOK {
		return nil, errors.Join(err, fmt.Errorf("flush failed with status %d: %s", a.Status, a.Body))
	}
	usage, err := processUsage(watched)
	if err != nil {
		return nil, err
	}

	footprints, samples := make([]footprint, len(watched)), float64(plan.Samples())
	for i := range watched {
		footprints[i] = footprint{
			role: roles[i], sizingRun: run, peakRSS: float64(usage[i].Peak),
			cpuPerSample: (after[i].cpu - before[i].cpu).Seconds() / samples,
			walPerSample: float64(after[i].wal-before[i].wal) / samples,
			netPerSample: float64(after[i].received-before[i].received) / samples,
		}
	}
	footprints[0].flushCPU = usage[0].CPU - after[0].cpu
	return footprints, footprints[0].measureBlocks(filepath.Join(dir, "bucket", "bench"))
}

// measureBlocks records the sizes of the blocks in a tenant's bucket directory.
func (f *footprint) measureBlocks(dir string) error {
	chunks, _, chunksErr := sumFiles(dir, "/chunks/")
	index, blocks, indexErr := sumFiles(dir, "/index")
	seriesIndex, _, err := sumFiles(dir, "/duramen.idx")
	if err = errors.Join(chunksErr, indexErr, err); err == nil && blocks == 0 {
		err = errors.New("the flush uploaded no block")
	}
	f.chunkPerSample = float64(chunks) / float64(f.series*f.scrapes)
	f.indexPerSeries = float64(index+seriesIndex) / float64(f.series*blocks)
	return err
}

// sendScrapes sends the given number of samples per series, and checks that all were acknowledged.
func (l load) sendScrapes(ctx context.Context, s *server, begin time.Time, scrapes int) (*loadplan.Plan, error) {
	plan, err := loadplan.New(loadplan.Config{
		Seed: l.seed, Tenants: []string{""}, Series: l.series, Interval: l.interval, Scrapes: scrapes,
		Start: begin.UnixMilli(), PerRequest: l.perRequest, Protocols: []client.Version{client.V1}, Unnamed: true,
	})
	if err != nil {
		return nil, err
	}
	// A small spread keeps the series in step, so that no sample is stored as out of order.
	sender, err := loadgen.New(loadgen.Config{Connections: l.connections, Attempts: maxAttempts, Spread: time.Minute},
		plan, []loadgen.Pusher{&roundRobin{targets: s.frontends}}, loadgen.Options{})
	if err != nil {
		return nil, err
	}
	report, err := sender.Run(ctx)
	if err == nil && report.Acknowledged != plan.Samples() {
		err = fmt.Errorf("only %d of %d samples were stored; responses by status: %v %s",
			report.Acknowledged, plan.Samples(), report.Statuses, report.FirstRejection)
	}
	return plan, err
}

// readCounters returns the counters of each process. addresses[i] is the address on which
// processes[i] receives samples.
func readCounters(
	ctx context.Context, dir string, processes []*process.Process, addresses []string,
) ([]counters, error) {
	usage, err := processUsage(processes)
	if err != nil {
		return nil, err
	}
	all := make([]counters, len(processes))
	for i, p := range processes {
		var traffic result
		if err := traffic.measureTraffic(ctx, addresses[i:i+1]); err != nil {
			return nil, err
		}
		wal, _, err := sumFiles(filepath.Join(dir, p.Name), "/bench/wal/")
		if err != nil {
			return nil, err
		}
		all[i] = counters{cpu: usage[i].CPU, wal: wal, received: traffic.sent}
	}
	return all, nil
}

// sumFiles returns the total size and the number of the files under dir whose path contains part.
func sumFiles(dir, part string) (bytes int64, files int, err error) {
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.Contains(strings.TrimPrefix(path, dir), part) {
			return err
		}
		info, err := d.Info()
		if err == nil {
			bytes += info.Size()
			files++
		}
		return err
	})
	return bytes, files, err
}

func hostPort(p *process.Process) string { return strings.TrimPrefix(p.URL, "http://") }
