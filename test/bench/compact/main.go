// Command compact measures the CPU time, memory and local disk space needed to compact one day of
// blocks. It runs Duramen's compactor and the Prometheus compactor on the same blocks, each in a
// separate process. It compares the two output blocks sample by sample before it prints any result,
// and fails if a result misses its performance target.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/test/blockgen"
)

// errTargetMissed is returned if a result is worse than its performance target.
var errTargetMissed = errors.New("performance target missed")

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	if side := os.Getenv(sideVariable); side != "" {
		err = runWorker(ctx, side)
	} else {
		err = run(ctx, os.Args[1:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "compact:", err)
		os.Exit(1)
	}
}

// The performance targets for Duramen's compactor.
const (
	minCopied = 0.95      // fraction of chunks copied without re-encoding
	maxMemory = 614 << 20 // 0.6 GiB
	maxDisk   = 2.2       // multiple of the output index size
	maxCPU    = 0.5       // fraction of the CPU time that Prometheus uses
)

func run(ctx context.Context, args []string) error {
	var d dataset
	f := flag.NewFlagSet("compact", flag.ContinueOnError)
	f.IntVar(&d.ranges, "ranges", 12, "Number of two-hour block ranges.")
	f.IntVar(&d.replicas, "replicas", 3, "Number of replica blocks per range.")
	f.IntVar(&d.series, "series", 50_000, "Number of series.")
	f.Uint64Var(&d.seed, "seed", 1, "Random seed for the sample values.")
	f.Float64Var(&d.perturbed, "perturbed", 0.02, "Fraction of chunks in which one replica lacks a sample.")
	rounds := f.Int("rounds", 3,
		"Number of runs per compactor. The compactors alternate, and the median CPU time is reported.")
	cpu := f.Bool("assert-cpu", true, "Fail if the CPU target is missed.")
	dir := f.String("dir", "", "Directory for the blocks. If empty, a temporary directory is used.")
	if err := f.Parse(args); err != nil {
		return err
	}

	if *dir == "" {
		temp, err := os.MkdirTemp("", "duramen-bench-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(temp)
		*dir = temp
	}

	fmt.Printf("%d ranges × %d replicas × %d series every minute, %d CPUs, %s\n",
		d.ranges, d.replicas, d.series, runtime.NumCPU(), runtime.Version())
	size, err := d.write(*dir)
	if err != nil {
		return err
	}
	fmt.Printf("%d blocks, %d MiB\n\n", d.ranges*d.replicas, size>>20)

	runs, outputDirs := map[string][]runStats{}, map[string]string{}
	for range *rounds {
		for _, side := range []string{sideDuramen, sidePrometheus} {
			if outputDirs[side] != "" {
				if err := os.RemoveAll(outputDirs[side]); err != nil {
					return err
				}
			}
			got, err := measure(ctx, side, *dir)
			if err != nil {
				return fmt.Errorf("%s: %w", side, err)
			}
			runs[side], outputDirs[side] = append(runs[side], got), filepath.Join(outputDir(*dir, side), got.Block)
		}
	}

	samples, sum, err := digest(outputDirs[sideDuramen])
	if err != nil {
		return err
	}
	if n, other, err := digest(outputDirs[sidePrometheus]); err != nil || n != samples || other != sum {
		return errors.Join(err,
			fmt.Errorf("output blocks differ: Duramen wrote %d samples, Prometheus wrote %d", samples, n))
	}
	fmt.Printf("output blocks are equal: %d samples\n\n", samples)
	return report(median(runs[sideDuramen]), median(runs[sidePrometheus]), *cpu)
}

// median returns the run with the median CPU time. Its memory and disk usage are replaced with the
// maximum over all runs.
func median(runs []runStats) runStats {
	sorted := slices.SortedFunc(slices.Values(runs), func(a, b runStats) int { return int(a.cpu - b.cpu) })
	m := sorted[len(sorted)/2]
	for _, r := range runs {
		m.Memory, m.disk = max(m.Memory, r.Memory), max(m.disk, r.disk)
	}
	return m
}

// report prints the results of both compactors as a Markdown table. It returns an error that wraps
// errTargetMissed for each missed target.
func report(duramen, prometheus runStats, assertCPU bool) error {
	copied := float64(duramen.Copied) / float64(max(1, duramen.Copied+duramen.Encoded))
	disk := float64(duramen.disk) / float64(max(1, duramen.Index))
	cpu := duramen.cpu.Seconds() / prometheus.cpu.Seconds()

	fmt.Printf("| | Duramen | Prometheus |\n|---|---|---|\n")
	fmt.Printf("| CPU | %.2f s | %.2f s |\n", duramen.cpu.Seconds(), prometheus.cpu.Seconds())
	fmt.Printf("| wall | %.2f s | %.2f s |\n", duramen.wall.Seconds(), prometheus.wall.Seconds())
	fmt.Printf("| peak memory | %d MiB | %d MiB |\n", duramen.Memory>>20, prometheus.Memory>>20)
	fmt.Printf("| peak disk, excluding inputs | %.1f MiB | %.1f MiB |\n",
		float64(duramen.disk)/(1<<20), float64(prometheus.disk)/(1<<20))
	fmt.Printf("| index | %.1f MiB | %.1f MiB |\n\n", float64(duramen.Index)/(1<<20), float64(prometheus.Index)/(1<<20))
	fmt.Printf("chunks copied: %.2f %%; disk: %.2f × index; CPU: %.2f × Prometheus'\n", 100*copied, disk, cpu)

	var missed error
	for target, ok := range map[string]bool{
		"chunks copied": copied >= minCopied,
		"disk":          disk <= maxDisk,
		"memory":        duramen.Memory <= maxMemory,
		"CPU":           cpu <= maxCPU || !assertCPU,
	} {
		if !ok {
			missed = errors.Join(missed, fmt.Errorf("%w: %s", errTargetMissed, target))
		}
	}
	return missed
}

const (
	tenantID        = "bench"
	start           = 1_700_006_400_000 // 2023-11-15
	blockRangeMS    = 2 * 60 * 60 * 1000
	stepMS          = 60_000
	samplesPerBlock = blockRangeMS / stepMS
	metrics         = 200
)

// dataset describes the generated blocks of one tenant. Each block range has one block per replica.
// The replicas are identical, except that one replica lacks a sample in a small fraction of the
// chunks.
type dataset struct {
	ranges, replicas, series int
	seed                     uint64
	perturbed                float64
}

// write writes all blocks to a filesystem bucket under dir and returns their total size in bytes.
func (d *dataset) write(dir string) (bytes int64, err error) {
	r := rand.New(rand.NewPCG(d.seed, 1))
	values := make([]float64, d.series)
	lsets := make([]labels.Labels, d.series)
	for i := range lsets {
		lsets[i] = d.labels(i)
	}
	slices.SortFunc(lsets, labels.Compare)

	for rangeIndex := range d.ranges {
		blocks := make([][]blockgen.Series, d.replicas)
		for i, lset := range lsets {
			all, v := d.samples(r, i, values[i])
			values[i] = v
			complete, err := d.encode(rangeIndex, i, all, -1)
			if err != nil {
				return 0, err
			}
			perturbedReplica, incomplete := -1, complete
			if r.Float64() < d.perturbed {
				perturbedReplica = r.IntN(d.replicas)
				if incomplete, err = d.encode(rangeIndex, i, all, 1+r.IntN(samplesPerBlock-2)); err != nil {
					return 0, err
				}
			}
			for replica := range blocks {
				c := complete
				if replica == perturbedReplica {
					c = incomplete
				}
				blocks[replica] = append(blocks[replica], blockgen.Series{Labels: lset, Chunks: []blockgen.Chunk{c}})
			}
		}

		for replica, series := range blocks {
			mint := int64(start + rangeIndex*blockRangeMS)
			o := blockgen.Options{
				ULID:        blockgen.ULID(mint+blockRangeMS, uint64(replica)),
				MinTime:     mint,
				MaxTime:     mint + blockRangeMS,
				SeriesIndex: true,
			}
			b, err := blockgen.Build(o, series)
			if err != nil {
				return 0, err
			}
			if _, err := b.WriteDir(filepath.Join(dir, bucketDir, tenantID)); err != nil {
				return 0, err
			}
		}
	}
	return dirSize(dir), nil
}

// labels returns the labels of series i, which resemble the labels of an application in Kubernetes.
func (d *dataset) labels(i int) labels.Labels {
	pod := i / metrics
	b := labels.NewScratchBuilder(8)
	b.Add(labels.MetricName, fmt.Sprintf("app_component_%03d_total", i%metrics))
	b.Add("cluster", "eu-1")
	b.Add("instance", fmt.Sprintf("10.0.%d.%d:9100", pod/250, pod%250))
	b.Add("job", fmt.Sprintf("job-%d", pod%17))
	b.Add("namespace", fmt.Sprintf("namespace-%d", pod%23))
	b.Add("pod", fmt.Sprintf("service-%d-7c9f8d-%05d", pod%17, pod))
	if i%3 == 0 {
		b.Add("code", []string{"200", "404", "500"}[i/3%3])
	}
	b.Sort()
	return b.Labels()
}

// samples returns the values of series i for one block range, continuing from the previous value v.
// Depending on i, the series is a counter, a gauge, or nearly constant.
func (d *dataset) samples(r *rand.Rand, i int, v float64) (all []float64, last float64) {
	for range samplesPerBlock {
		switch i % 4 {
		case 0, 1:
			v += float64(r.IntN(50))
		case 2:
			v = float64(r.IntN(100_000)) / 100
		default:
			if r.IntN(40) == 0 {
				v++
			}
		}
		all = append(all, v)
	}
	return all, v
}

// encode encodes values as the chunk of series i in the given block range. It omits the sample at
// index skip. If skip is negative, it omits no sample.
func (d *dataset) encode(rangeIndex, i int, values []float64, skip int) (c blockgen.Chunk, err error) {
	x := chunkenc.NewXORChunk()
	app, err := x.Appender()
	if err != nil {
		return c, err
	}
	offset := int64(i%600) * 100 // Each series has its own scrape offset.
	for k, v := range values {
		t := int64(start+rangeIndex*blockRangeMS+k*stepMS) + offset
		if k == skip {
			continue
		}
		if c.Samples == 0 {
			c.MinTime = t
		}
		c.MaxTime = t
		c.Samples++
		app.Append(0, t, v)
	}
	c.Encoding, c.Data = chunkenc.EncXOR, x.Bytes()
	return c, nil
}
