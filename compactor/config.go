package compactor

import (
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// Config holds the settings of the compactor.
type Config struct {
	Concurrency   int           `yaml:"concurrency"`
	Interval      time.Duration `yaml:"interval"`
	MaxIndexBytes int64         `yaml:"max_index_bytes"`
	ShardSeries   int           `yaml:"shard_series"`

	// MemoryFraction is an input of the memory plan, which determines Options.MemoryBytes.
	MemoryFraction memory.Fraction `yaml:"memory_fraction"`

	CorruptBlockRetention time.Duration `yaml:"corrupt_block_retention"`
	MaxLossyRepairs       int           `yaml:"max_lossy_repairs"`
}

// Options holds the values and dependencies that the application provides to a Compactor.
type Options struct {
	// Dir is the scratch directory of jobs and is emptied at startup. BucketDir is the directory of
	// a filesystem bucket, or empty for a remote bucket. Writer identifies this process in the
	// blocks that it writes and starts with manifest.CompactorWriter. MinFreeBytes is the space
	// that must stay free on the volume of Dir.
	Dir          string
	BucketDir    string
	Writer       string
	MinFreeBytes int64

	// BucketMinFreeBytes is the space that must stay free on the volume of BucketDir.
	// ObjectDeleteDelay is the maximum time until the objects of a dropped block are deleted.
	BucketMinFreeBytes int64
	ObjectDeleteDelay  time.Duration
	// ClockCheck detects clock skew. It is consulted before any block or deletion is removed
	// because of its age.
	ClockCheck wallclock.Check
	// Ordinals returns plan.Limits.Ordinals. It may be nil.
	Ordinals func() map[string]int
	// MemoryBytes is the budget of all jobs together. If it is 0, the defaults of package merge apply.
	MemoryBytes int64
	// Pressure reports how close the process is to its memory limit. It may be nil.
	Pressure func() memory.Pressure

	// RewriteDelay is the minimum age of a series deletion before blocks are rewritten only to apply it.
	RewriteDelay time.Duration
	// Problems reports blocks with missing objects, which the compactor repairs. It also reports that
	// another system is deleting a tenant's blocks, which pauses compaction. It may be nil.
	Problems ProblemSource

	// Peers returns the other compactors, to which this compactor lends jobs over Conns. Both are nil
	// on a single node.
	Peers func() []lending.Peer
	Conns *grpcpool.Pool
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.IntVar(&c.Concurrency, "compactor.concurrency", 2,
		"Maximum number of concurrent compaction jobs, at least 2. Each job uses one CPU core. Memory usage per job "+
			"grows with the number of series.")
	duration.Var(f, &c.Interval, "compactor.interval", defaultInterval,
		"Interval at which the compactor checks each tenant for blocks to compact, rewrite or delete. If 0, the "+
			"compactor runs only on POST /compactor/run. Use 0 while a Cortex, Mimir or Thanos compactor works on "+
			"the same bucket.")
	bytesize.Var(f, &c.MaxIndexBytes, "compactor.max-index-bytes", plan.DefaultMaxIndexBytes,
		"Maximum index size of a compacted block, in bytes. Blocks that would produce a larger index are not "+
			"compacted. The index format is limited to 64 GiB.")
	f.IntVar(&c.ShardSeries, "compactor.shard-series", plan.DefaultShardSeries,
		"Number of series per block above which the compactor splits a tenant's day into more blocks. A lower value "+
			"reduces the memory usage per job. A split is never undone. 0 disables splitting.")
	memory.FractionVar(f, &c.MemoryFraction, "compactor.memory-fraction",
		"Fraction of memory.limit_bytes for all compaction jobs together. A job fails if its label names and values "+
			"do not fit into its part.")
	duration.RetentionVar(f, &c.CorruptBlockRetention, "compactor.corrupt-block-retention", repair.DefaultKeep,
		"Time for which the objects of a corrupt block stay in the bucket after a repaired block has replaced it.")
	f.IntVar(&c.MaxLossyRepairs, "compactor.max-lossy-repairs", 3,
		"Maximum number of block repairs that lost samples and await a review with duramenctl quarantine. At this "+
			"limit, the compactor performs only lossless repairs. 0 disables automatic lossy repairs.")
}

// Validate checks the configuration and returns all problems as one joined error.
func (c *Config) Validate() error {
	var errs []error
	if c.CorruptBlockRetention < 0 {
		errs = append(errs, fmt.Errorf("corrupt_block_retention is %v; must not be negative",
			duration.Text(c.CorruptBlockRetention)))
	}
	if c.MaxLossyRepairs < 0 {
		errs = append(errs, fmt.Errorf("max_lossy_repairs is %d; must not be negative", c.MaxLossyRepairs))
	}
	if c.Concurrency < 2 {
		errs = append(errs, fmt.Errorf("concurrency is %d; must be at least 2", c.Concurrency))
	}
	if c.Interval != 0 && c.Interval < time.Second {
		errs = append(errs, fmt.Errorf("interval is %v; must be at least 1s, such as 5m, or 0 to disable",
			duration.Text(c.Interval)))
	}
	if c.MaxIndexBytes < 1<<20 || c.MaxIndexBytes > 64<<30 {
		errs = append(errs, fmt.Errorf("max_index_bytes is %d; must be between 1048576 and 68719476736 (1 MiB to 64 "+
			"GiB), such as %d", c.MaxIndexBytes, int64(plan.DefaultMaxIndexBytes)))
	}
	if c.ShardSeries < 0 {
		errs = append(errs, fmt.Errorf("shard_series is %d; must be positive, such as %d, or 0 to disable",
			c.ShardSeries, plan.DefaultShardSeries))
	}
	return errors.Join(errs...)
}
