package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
)

// settleTime is how long CPU time is still counted after the last response, to include garbage
// collection.
const settleTime = 50 * time.Millisecond

// cpuTimes holds CPU times by column.
type cpuTimes map[string]time.Duration

// readCPU returns the CPU time of each server since its start, summed over its processes.
func readCPU(servers []*server) (cpuTimes, error) {
	times := cpuTimes{}
	for _, s := range servers {
		for _, p := range s.processes {
			usage, err := p.Usage()
			if err != nil {
				return nil, fmt.Errorf("read the CPU time of %s: %w", s.column, err)
			}
			times[s.column] += usage.CPU
		}
	}
	return times, nil
}

// cpuDuring returns the CPU time that each server uses while work runs.
func cpuDuring(servers []*server, work func() error) (cpuTimes, error) {
	start, err := readCPU(servers)
	if err != nil {
		return nil, err
	}
	if err := work(); err != nil {
		return nil, err
	}
	used, err := readCPU(servers)
	for column := range used {
		used[column] -= start[column]
	}
	return used, err
}

// turnFunc prepares the turn with the given number. It returns the work of one server in that turn.
type turnFunc func(turn int) (func(*server) error, error)

// takeTurns gives each server the same turns in alternation, and returns the CPU times.
func takeTurns(ctx context.Context, servers []*server, turns int, prepare turnFunc) (cpuTimes, error) {
	return cpuDuring(servers, func() error {
		for turn := range turns {
			work, err := prepare(turn)
			if err != nil {
				return err
			}
			for _, s := range servers {
				if err := work(s); err != nil {
					return err
				}
			}
		}
		return service.Wait(ctx, settleTime)
	})
}

// waitUntilIdle waits until the background work of the servers has ended, for at most 30 seconds.
func waitUntilIdle(ctx context.Context, servers []*server) error {
	for range 30 {
		used, err := cpuDuring(servers, func() error { return service.Wait(ctx, time.Second) })
		if err != nil {
			return err
		}
		busy := false
		for _, s := range servers {
			busy = busy || used[s.column] > time.Duration(len(s.processes))*20*time.Millisecond
		}
		if !busy {
			break
		}
	}
	return nil
}

var notInFileName = regexp.MustCompile(`\W+`)

// profiled calls measure. With the flag -profiles, it meanwhile records CPU profiles of s. Each
// profile covers 2 seconds, and pprof can merge them.
func (b *bench) profiled(ctx context.Context, r row, s *server, measure func() (cpuTimes, error)) (cpuTimes, error) {
	if b.profiles == "" {
		return measure()
	}
	if err := os.MkdirAll(b.profiles, 0o755); err != nil {
		return nil, err
	}

	prefix := filepath.Join(b.profiles, notInFileName.ReplaceAllString(r.name, "-"))
	measuring, finish := context.WithCancel(ctx)
	var profiler errgroup.Group
	profiler.Go(func() error {
		for i := 0; measuring.Err() == nil; i++ {
			profile, err := s.fetch(ctx, request{path: "/debug/pprof/profile?seconds=2"})
			if err != nil {
				return err
			}
			if err := os.WriteFile(fmt.Sprintf("%s.%d.pprof", prefix, i), profile, 0o644); err != nil {
				return err
			}
		}
		return nil
	})
	used, err := measure()
	finish()
	return used, errors.Join(err, profiler.Wait())
}

// perUnit converts CPU times to microseconds per unit.
func (t cpuTimes) perUnit(units float64) map[string]float64 {
	micros := map[string]float64{}
	for column, used := range t {
		micros[column] = used.Seconds() * 1e6 / units
	}
	return micros
}

// record adds a row to the table, and reports the progress.
func (b *bench) record(r row, micros map[string]float64) {
	measured := result{row: r, cpu: micros}
	b.results = append(b.results, measured)
	fmt.Fprintf(os.Stderr, "%-60s %6s\n", r.name, formatNumber(measured.ratio()))
}
