package main

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestMain runs the test binary as a worker process if sideVariable is set, as main does.
func TestMain(m *testing.M) {
	side := os.Getenv(sideVariable)
	if side == "" {
		os.Exit(m.Run())
	}
	if err := runWorker(context.Background(), side); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// TestPerformanceTargets checks the machine-independent targets on one day of 2,000 series.
func TestPerformanceTargets(t *testing.T) {
	err := run(t.Context(), []string{"-series", "2000", "-rounds", "1", "-assert-cpu=false", "-dir", t.TempDir()})
	require.NoError(t, err)
}

func TestReportFailsOnMissedTarget(t *testing.T) {
	good := runStats{Copied: 98, Encoded: 2, Index: 100, disk: 150, Memory: 1 << 20, cpu: 1}
	prometheus := runStats{cpu: 3, Index: 100}
	require.NoError(t, report(good, prometheus, true))
	for name, change := range map[string]func(*runStats){
		"copied": func(f *runStats) { f.Encoded = 20 },
		"disk":   func(f *runStats) { f.disk = 221 },
		"memory": func(f *runStats) { f.Memory = 1 << 30 },
		"CPU":    func(f *runStats) { f.cpu = 2 },
	} {
		bad := good
		change(&bad)
		require.ErrorIs(t, report(bad, prometheus, true), errTargetMissed, name)
	}
}
