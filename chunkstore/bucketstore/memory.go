package bucketstore

import (
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// MemoryConfig configures the memory for reading blocks.
type MemoryConfig struct {
	// FormerLimitBytes is the former name of memory.limit_bytes. This package does not use it.
	FormerLimitBytes int64 `yaml:"limit_bytes"`
	// These fractions are inputs of the memory plan. Open receives the resulting sizes in Options.
	DirectoriesFraction memory.Fraction `yaml:"directories_fraction"`
	PagesFraction       memory.Fraction `yaml:"pages_fraction"`
	ChunksFraction      memory.Fraction `yaml:"chunks_fraction"`

	// QueryFraction is the fraction of the chunk buffers that one query may hold.
	QueryFraction float64 `yaml:"query_fraction"`
	// MaxWait is how long a query waits for chunk buffers before it is rejected. If it is 0, the
	// query waits until its context is done.
	MaxWait time.Duration `yaml:"max_wait"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *MemoryConfig) RegisterFlags(f *flag.FlagSet) {
	bytesize.Var(f, &c.FormerLimitBytes, "chunkstore.memory.limit-bytes", 0, "Former name of memory.limit_bytes.")
	memory.FractionVar(f, &c.DirectoriesFraction, "chunkstore.memory.directories-fraction",
		"Fraction of memory.limit_bytes for caching the lookup tables that queries use to find the series "+
			"of a metric in each block.")
	memory.FractionVar(f, &c.PagesFraction, "chunkstore.memory.pages-fraction",
		"Fraction of memory.limit_bytes for caching the series labels and chunk locations that queries "+
			"read from blocks.")
	memory.FractionVar(f, &c.ChunksFraction, "chunkstore.memory.chunks-fraction",
		"Fraction of memory.limit_bytes for buffering chunks that queries read from the bucket or the "+
			"disk cache. Queries wait if all buffers are in use.")
	f.Float64Var(&c.QueryFraction, "chunkstore.memory.query-fraction", 0.25,
		"Fraction of the memory for reading chunks (chunkstore.memory.chunks_fraction) that one query may hold at a "+
			"time. A query that needs more is rejected with HTTP 422.")
	duration.Var(f, &c.MaxWait, "chunkstore.memory.max-wait", 20*time.Second,
		"Maximum time that a query waits for memory to read chunks before it is rejected with HTTP 429. If 0, the "+
			"query waits until it is canceled or times out.")
}

// Validate returns the joined errors of all invalid settings.
func (c *MemoryConfig) Validate() error {
	var errs []error
	if c.ChunksFraction == 0 {
		errs = append(errs, errors.New("chunkstore.memory.chunks_fraction is 0; must be positive, or auto"))
	}
	if !(c.QueryFraction > 0 && c.QueryFraction <= 1) { // The negated comparison also rejects NaN.
		errs = append(errs, fmt.Errorf("chunkstore.memory.query_fraction is %g; must be above 0 and at most 1",
			c.QueryFraction))
	}
	if c.MaxWait < 0 {
		errs = append(errs, fmt.Errorf("chunkstore.memory.max_wait is %s; must be positive, or 0 for no limit",
			duration.Text(c.MaxWait)))
	}
	return errors.Join(errs...)
}
