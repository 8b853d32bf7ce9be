package ingester

import (
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/ingester/disk/wal"
)

// guardChunkFiles keeps pushes from creating the first head chunk file during the next head truncation. The
// caller must hold headCompactor.lock, and must call release after the truncation.
//
// If a truncation deletes all head chunk files, Prometheus resets the file number without excluding writers. A
// concurrent write then panics, or later chunks get references to a file that does not exist. Only
// out-of-order samples make a push write a chunk. A TSDB that has created a file since it was opened needs no
// pause, because Prometheus never deletes the file that it is writing.
func (c *headCompactor) guardChunkFiles() (release func()) {
	// The pause starts with the garbage collection, so that pushes continue while the truncation waits for queries.
	c.onGC.once.Store(new(func() {
		c.inst.appender.betweenAppends(func() {
			newest, err := newestChunkFile(c.tenant.dir)
			if err != nil {
				c.tenant.ing.log.Warn("listing head chunk files failed", "tenant", c.tenant.id, "err", err)
			}
			if newest == "" || newest == c.chunkFileAtOpen {
				c.oooPause.begin()
			}
		})
	}))
	return func() {
		c.onGC.once.Store(nil)
		c.oooPause.end()
	}
}

// newestChunkFile returns the name of a tenant's newest head chunk file, or "" if there is none.
func newestChunkFile(tenantDir string) (name string, err error) {
	entries, err := os.ReadDir(filepath.Join(tenantDir, wal.HeadChunksDirName))
	if err != nil {
		return "", err
	}
	for _, e := range entries {
		if filepath.Ext(e.Name()) == "" { // A crash can leave a temporary file.
			name = e.Name()
		}
	}
	return name, nil
}

// gcCallback calls a function early in the next garbage collection of a TSDB head.
type gcCallback struct {
	tsdb.SeriesLifecycleCallback

	once     atomic.Pointer[func()]
	progress *compactionProgress
}

// PostDeletion implements tsdb.SeriesLifecycleCallback. Prometheus calls it after each stripe of series, even
// if it has deleted none. It holds no lock that an append needs.
func (h *gcCallback) PostDeletion(deleted map[chunks.HeadSeriesRef]labels.Labels) {
	h.SeriesLifecycleCallback.PostDeletion(deleted)
	h.progress.busy.Store(true)
	if f := h.once.Swap(nil); f != nil {
		(*f)()
	}
}
