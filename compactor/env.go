package compactor

import (
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/tenant"
)

// env holds the settings and dependencies that all parts of a Compactor use. It does not change after New.
type env struct {
	cfg       Config
	opts      Options
	bkt       bucket.Bucket
	manifests *manifest.Owner
	limits    tenant.LimitsSource
	cluster   Cluster
	now       func() time.Time
	log       *slog.Logger
	metrics   *metrics
}

func (e *env) mergeConfig() merge.Config {
	cfg := merge.Config{Scratch: e.opts.Dir, MaxIndexBytes: e.cfg.MaxIndexBytes, MinFreeBytes: e.opts.MinFreeBytes}
	return cfg.WithMemory(e.opts.MemoryBytes / int64(max(e.cfg.Concurrency, 1)))
}

// known returns the latest cached version of m, a tenant's list of blocks. It returns m itself if
// no version is cached.
func (e *env) known(m *manifest.Manifest) *manifest.Manifest {
	if known := e.manifests.Known(m.Tenant); known != nil {
		return known
	}
	return m
}

// recoverPanic converts a panic to an error in *err and logs the stack. It must be deferred
// directly, or recover has no effect.
func (e *env) recoverPanic(operation, tenantID string, err *error) {
	if p := recover(); p != nil {
		e.log.Error("panic while compacting", "operation", operation, "tenant", tenantID, "panic", p,
			"stack", string(debug.Stack()))
		*err = fmt.Errorf("panic: %v", p)
	}
}
