package memory

// Consumer identifies a budget of a Plan.
type Consumer int

const (
	// Base is for the program, connections, gossip and the index of the disk cache. The plan keeps
	// this memory free, but no component enforces it.
	Base Consumer = iota
	// Heads is for the series of an ingester. See SeriesBudget.
	Heads

	// TenantState is for the rules, alerts, metadata and other state that package memaccount divides.
	TenantState
	// Requests is for the bodies of HTTP requests.
	Requests
	// SeriesCache is for the series caches of the distributor and the replicator.
	SeriesCache
	// Replication is for writes that await a response from an ingester.
	Replication
	// ReceivedWrites is for writes that an ingester has received over gRPC and not yet stored.
	ReceivedWrites
	// ReadStreams is for the responses that an ingester sends to queriers over gRPC.
	ReadStreams
	// Queries is for all parts of QueryBudgets together.
	Queries
	// ResultCache is for the results of range queries.
	ResultCache
	// MetricUsage is for the record of queried metrics.
	MetricUsage
	// IndexDirectories is for the cached tables of contents of series indexes.
	IndexDirectories
	// IndexPages is for the cached pages of series indexes.
	IndexPages
	// ChunkBuffers is for the chunks that queries read from blocks.
	ChunkBuffers
	// Manifests is for the cached block lists of the tenants.
	Manifests
	// Uploads is for the parts of running uploads to object storage.
	Uploads
	// Compaction is for all jobs of a compactor together.
	Compaction

	consumerCount
)

// Process describes the roles of a process, and the settings that determine its minimum budgets.
type Process struct {
	Distributor, Ingester, Querier, Ruler bool
	// ReadsBlocks is true for a store-gateway, and for a querier or ruler that uses no store-gateway.
	ReadsBlocks bool
	// CompactionJobs is the number of concurrent jobs. It is 0 without the compactor role.
	CompactionJobs int
	// Clustered is true for a member of a ring.
	Clustered bool
	// UploadPartBytes is the memory that one upload needs. It is 0 for a filesystem bucket.
	UploadPartBytes int64
}

func (p Process) onlyReadsBlocks() bool {
	return p == Process{ReadsBlocks: true, Clustered: p.Clustered, UploadPartBytes: p.UploadPartBytes}
}

// demand holds the rules for the budget of one consumer.
type demand struct {
	name   string
	active bool // false if the process does not have the consumer
	// weight is approximately the percentage of the limit on a single node. With fewer roles, all
	// budgets grow by the same factor, up to maxPercent.
	weight, maxPercent float64
	// minBytes is the size that the consumer needs to work, and overrides the upper bounds. More than
	// maxBytes brings no benefit. A maxBytes of 0 means no bound.
	minBytes, maxBytes int64

	setting string // the setting that fixes the budget at minBytes, if any
}

type demands [consumerCount]demand

func (p Process) demands() demands {
	const mib = 1 << 20
	// A ruler has its own distributor and querier.
	writes, queries := p.Distributor || p.Ruler, p.Querier || p.Ruler
	compacts := p.CompactionJobs > 0
	usesBucket := queries || compacts || p.Ingester || p.ReadsBlocks

	row := func(name string, active bool, weight, maxPercent float64, minBytes, maxBytes int64) demand {
		return demand{name, active, weight, maxPercent, minBytes, maxBytes, ""}
	}
	ds := demands{
		Base:             row("base", true, 4, 10, 64*mib, 1024*mib),
		Heads:            row("heads", p.Ingester, 26, 100, 0, 0),
		TenantState:      row("tenant_state", writes || queries || p.Ingester, 4, 25, 32*mib, 0),
		Requests:         row("requests", true, 7, 35, 32*mib, 1024*mib),
		SeriesCache:      row("series_cache", writes, 4, 25, 0, 0),
		Replication:      row("replication", writes && p.Clustered, 3, 20, 16*mib, 512*mib),
		ReceivedWrites:   row("received_writes", p.Ingester && p.Clustered, 1, 5, 16*mib, 64*mib),
		ReadStreams:      row("read_streams", p.Ingester && p.Clustered, 3, 10, 64*mib, 256*mib),
		Queries:          row("queries", queries, 24, 30*queriesPerAPIByte, 0, 0),
		ResultCache:      row("result_cache", p.Querier, 2.5, 5, 0, 0),
		MetricUsage:      row("metric_usage", queries, 1, 5, 4*mib, 144*mib),
		IndexDirectories: row("directories", p.ReadsBlocks, 1.5, 5, 0, 0),
		IndexPages:       row("pages", p.ReadsBlocks, 2.5, 10, 0, 0),
		ChunkBuffers:     row("chunks", p.ReadsBlocks, 6, 25, minPoolBytes, 0),
		Manifests:        row("manifests", usesBucket, 1.5, 10, 4*mib, 0),
		Uploads:          row("uploads", usesBucket && p.UploadPartBytes > 0, 2, 10, p.UploadPartBytes, 64*mib),
		Compaction:       row("compaction", compacts, 10, 100, int64(p.CompactionJobs)*minJobBytes, 0),
	}
	if p.Distributor {
		ds[Requests].minBytes = minWriteRequestsBytes
	}
	if !queries && !p.Ingester {
		ds[TenantState].maxPercent = 2 // A distributor keeps only HA pairs.
	}
	if !writes && !queries {
		ds[Requests].maxBytes = ds[Requests].minBytes // The process receives only administrative requests.
	}
	return ds
}

// minWriteRequestsBytes is the smallest Requests budget of a distributor. One client may use half of it.
// That half must fit a default batch of the OpenTelemetry Collector, which has 8,192 points, because a
// sender drops a batch that is rejected as too large.
const minWriteRequestsBytes = 80 << 20

// minJobBytes is the smallest budget of a compaction job.
const minJobBytes = 32 << 20

// budget returns the budget of the consumer if one unit of weight is worth scale percent of the limit.
func (d demand) budget(limit int64, scale float64) int64 {
	if !d.active {
		return 0
	}
	if d.setting != "" {
		return d.minBytes
	}

	n := int64(float64(limit) * min(d.weight*scale, d.maxPercent) / 100)
	if d.maxBytes > 0 {
		n = min(n, d.maxBytes)
	}
	return max(n, d.minBytes)
}

// QueryBudgets holds the separate budgets of API queries, of rule queries, and of the pieces into
// which queriers split each kind.
type QueryBudgets struct{ API, Rules, Pieces, RulePieces int64 }

// queriesPerAPIByte is the sum of QueryBudgets divided by its API part.
const queriesPerAPIByte = 1.25 * 1.25

// QueryBudgetsFor returns the budgets that belong to the given budget of API queries.
func QueryBudgetsFor(apiBytes int64) QueryBudgets {
	return QueryBudgets{API: apiBytes, Rules: apiBytes / 4, Pieces: apiBytes / 4, RulePieces: apiBytes / 16}
}
