package compactor

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/test/faketime"
)

// blockingRepair is a repair function that blocks until it is canceled.
func blockingRepair(ctx context.Context, _ *manifest.Manifest, _ manifest.Block, _ error) error {
	<-ctx.Done()
	return ctx.Err()
}

// TestTenantDeletionCancelsJobs checks that merges and repairs of a deleted tenant stop immediately
// while other tenants continue.
func TestTenantDeletionCancelsJobs(t *testing.T) {
	for name, fault := range map[string]func(ctx context.Context, job merge.Job) error{
		"merge": func(ctx context.Context, _ merge.Job) error {
			<-ctx.Done()
			return ctx.Err()
		},
		"repair": func(_ context.Context, job merge.Job) error {
			return &merge.CorruptInput{ULID: job.Inputs[0].ULID, File: "index", Err: context.DeadlineExceeded}
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newFixture(t, bucket.NewInMemory())
				w.repairer.repair = blockingRepair
				w.merger.setFault(func(ctx context.Context, tenantID string, job merge.Job) error {
					if tenantID == "other" {
						return nil
					}
					return fault(ctx, job)
				})
				w.add("acme", 3, midnight(), midnight().Add(2*time.Hour))
				require.True(t, w.Stop("acme"), "nothing runs")
				w.start()
				time.Sleep(time.Minute)
				require.Len(t, w.status("acme").Running, 1)
				_, err := w.owner.MarkTenantDeleted(t.Context(), "acme", time.Hour)
				require.NoError(t, err)
				time.Sleep(5 * time.Second)
				require.Empty(t, w.status("acme").Running)
				require.True(t, w.Stop("acme"))
				require.EqualValues(t, 1,
					testutil.ToFloat64(w.metrics.jobs.WithLabelValues("range", string(outcomeStale))))

				w.add("other", 3, midnight(), midnight().Add(2*time.Hour))
				require.NoError(t, w.owner.UndeleteTenant(t.Context(), "acme"))
				time.Sleep(time.Minute)
				require.Len(t, w.status("acme").Running, 1, "the job restarts after the deletion is canceled")
				require.False(t, w.Stop("acme"))
				time.Sleep(time.Second)
				require.True(t, w.Stop("acme"))
				require.Len(t, w.manifest("other").Blocks, 1)
			})
		})
	}
}

// TestStartEmptiesScratchDirectory uses a scratch directory that is a symlink to another disk.
func TestStartEmptiesScratchDirectory(t *testing.T) {
	w := newFixture(t, bucket.NewInMemory())
	disk := t.TempDir()
	w.opts.Dir = filepath.Join(t.TempDir(), "scratch")
	require.NoError(t, w.starting(t.Context()), "a missing directory is not an error")
	require.NoError(t, os.Symlink(disk, w.opts.Dir))
	require.NoError(t, os.MkdirAll(filepath.Join(disk, "merge-x", "y"), 0o750))
	require.NoError(t, w.starting(t.Context()))
	left, err := os.ReadDir(w.opts.Dir)
	require.NoError(t, err)
	require.Empty(t, left)
}
