package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/cloud"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// memoryPlan detects the memory limit, and divides it among the components of the configured roles.
func (c *Config) memoryPlan() *memory.Plan {
	process := memory.Process{
		Distributor: c.hasRole(roleDistributor),
		Ingester:    c.hasRole(roleIngester),
		Querier:     c.hasRole(roleQuerier),
		Ruler:       c.hasRole(roleRuler),
		ReadsBlocks: c.readsBlocks(),
		Clustered:   c.clustered(),
	}
	if c.hasRole(roleCompactor) {
		process.CompactionJobs = c.Compactor.Concurrency
	}
	overrides := memory.Overrides{
		TenantState:      c.Memory.TenantStateBytes,
		Requests:         c.Server.MaxInflightBytes,
		SeriesCache:      c.Distributor.SeriesCacheBytes,
		APIQueries:       c.Querier.MemoryFraction,
		ResultCache:      c.Querier.ResultCacheShare,
		IndexDirectories: c.Chunkstore.Memory.DirectoriesFraction,
		IndexPages:       c.Chunkstore.Memory.PagesFraction,
		ChunkBuffers:     c.Chunkstore.Memory.ChunksFraction,
		Compaction:       c.Compactor.MemoryFraction,
	}

	switch c.Bucket.Backend {
	case backend.Filesystem:
	case backend.S3:
		process.UploadPartBytes = c.Bucket.S3.PartSizeBytes
		overrides.Uploads = c.Bucket.S3.UploadBufferBytes
	default:
		process.UploadPartBytes = cloud.UploadBytes
	}
	configured := memory.Config{LimitBytes: cmp.Or(c.Memory.LimitBytes, c.Chunkstore.Memory.FormerLimitBytes)}
	return memory.NewPlan(memory.DetectLimit(configured), process, overrides)
}

// validateFormerMemoryLimit checks chunkstore.memory.limit_bytes, the former name of memory.limit_bytes.
func (c *Config) validateFormerMemoryLimit() error {
	former := memory.Config{LimitBytes: c.Chunkstore.Memory.FormerLimitBytes}
	if former.LimitBytes != 0 && c.Memory.LimitBytes != 0 && former.LimitBytes != c.Memory.LimitBytes {
		return errors.New("memory.limit_bytes and its former name have different values; " +
			"remove chunkstore.memory.limit_bytes")
	}
	return settings.InSection("chunkstore.memory", former.Validate())
}

func (p *processCore) buildMemoryPlan() (*service.Service, error) {
	p.memory = p.cfg.memoryPlan()
	p.pressure = memory.NewGauge(p.memory.Limit)
	if p.host.MemoryUsage != nil {
		p.pressure.Usage = p.host.MemoryUsage
	}
	p.memory.Log(p.logger("memory"))
	p.watch("memory", func() error { return health.AsWarning(p.memory.Check()) })
	return nil, nil
}

// checkMemoryPressure is a health check that warns while the process rejects work to stay within its memory limit.
// It does not fail, because a restart would need more memory and would lose the caches.
func (p *processCore) checkMemoryPressure(context.Context) error {
	limit := p.memory.Limit
	if p.pressure.Pressure() == memory.NoPressure {
		return nil
	}
	return health.AsWarning(fmt.Errorf("%s of the memory limit of %s (%s) are in use, so large queries and the "+
		"new series of the largest tenants are rejected; add memory, or lower the series limits",
		unitfmt.Bytes(p.pressure.Usage().Live), unitfmt.Bytes(limit.Bytes), limit.Source))
}

func (p *processCore) buildAccounts() (*service.Service, error) {
	p.accounts = memaccount.New(memaccount.Config{
		StateBytes:   p.memory.Bytes(memory.TenantState),
		DefaultLimit: p.memory.TenantBytes(),
		Limit:        func(id string) int64 { return p.limits.For(id).MaxMemoryBytes },
	}, p.logger("memory"), p.reg)
	p.watch("tenant memory", func() error { return health.AsWarning(p.accounts.Check()) })
	return nil, nil
}
