package cost

import (
	"flag"
	"math"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// These are the sources of defaults that no benchmark has measured.
const (
	sourceWorkload = "example workload"
	sourcePrice    = "example list price"
	sourceAssumed  = "assumption"
)

// maxValue limits each parameter, so that no product of parameters overflows.
const maxValue = 1e12

// parameter describes a numeric flag.
type parameter struct {
	name     string
	value    *float64
	fallback float64
	// source is the origin of the default. For a measured figure, it is the command of the benchmark.
	source string
	help   string
}

// parameters returns the numeric flags, which set the fields of in.
func (in *inputs) parameters() (all []parameter) {
	var source string
	add := func(value *float64, name string, fallback float64, help string) {
		all = append(all, parameter{name: name, value: value, fallback: fallback, source: source, help: help})
	}
	p, a, m := &in.price, &in.assumed, &in.measured

	source = sourceWorkload
	add(&in.series, "series", million, "Number of active series, such as 1e7.")
	add(&in.churn, "churn", 0, "Fraction of the series that is replaced per hour, such as 2 for pods of 30 minutes.")
	add(&in.tenants, "tenants", 1, "Number of tenants. Each adds a fixed amount of memory to each zone.")
	add(&in.ruleEvaluations, "rule-evaluations", 1000,
		"Rule evaluations per minute and million series. Each aggregates metrics of a tenant with 20,000 series.")
	add(&in.dashboardQueries, "dashboard-queries", 100,
		"Dashboard queries per minute and million series. Each aggregates metrics of a tenant with 20,000 series.")

	source = sourcePrice
	add(&p.core, "price.core", 25, "Dollars per CPU core and month.")
	add(&p.memory, "price.memory", 3.5, "Dollars per GiB of memory and month.")
	add(&p.disk, "price.disk", 0.08, "Dollars per GiB of disk and month.")
	add(&p.bucket, "price.bucket", 0.023, "Dollars per GiB of object storage and month.")
	add(&p.writes, "price.bucket-writes", 0.005, "Dollars per 1,000 PUT or LIST requests.")
	add(&p.reads, "price.bucket-reads", 0.0004, "Dollars per 1,000 GET requests.")
	add(&p.crossZone, "price.cross-zone", 0.02, "Dollars per GiB between zones, for sender and receiver together.")

	source = sourceAssumed
	add(&a.utilization, "assume.utilization", 0.5, "Used fraction of the CPU cores and of the disk space for samples.")
	add(&a.seriesMemoryFraction, "assume.series-memory-fraction", 0.25,
		"Fraction of the memory that holds active series. A process with all roles reserves a quarter.")
	add(&a.memoryPerCore, "assume.memory-per-core", 8, "Maximum GiB of memory that a machine offers per core.")
	add(&a.seriesPerNode, "assume.series-per-node", million, "Maximum number of active series on one node.")
	add(&a.clusterQueryFactor, "assume.cluster-query-factor", 3,
		"CPU time of a query in a cluster, relative to a single node.")
	add(&a.readsPerQuery, "assume.bucket-reads-per-query", 9,
		"Mean GET requests per dashboard query. With 9, every tenth query reads 30 days with empty caches.")

	// docs/evaluate/benchmarks.md, "A whole day".
	source = "make bench NAME=size"
	add(&m.plainBytes, "measured.plain-bytes", 1.775, "Bytes per sample of plain blocks, with indexes and rollups.")
	add(&m.packedBytes, "measured.packed-bytes", 0.276, "Bytes per sample of packed blocks, with indexes and rollups.")
	add(&m.packNs, "measured.pack-ns", 138, "CPU nanoseconds to pack a sample.")

	// docs/operations/capacity-planning.md, "Measured figures". The figures are those of a single node with
	// 1 million series, which has a peak RSS of 1,691 MiB. Only the flush of 100,000 series has a whole block. It
	// takes 11.1 s for 48 million samples.
	source = "make bench NAME=sizing"
	add(&m.memoryBytes, "measured.memory-bytes", 1773, "Bytes of memory per active series and replica.")
	add(&m.walBytes, "measured.wal-bytes", 12.2, "Bytes per sample in the write-ahead log (WAL).")
	add(&m.indexBytes, "measured.index-bytes", 189, "Index bytes per series in a block of an ingester.")
	add(&m.singleWriteNs, "measured.single-write-ns", 1460, "CPU nanoseconds to ingest a sample on a single node.")
	add(&m.flushNs, "measured.flush-ns", 231, "CPU nanoseconds per sample and replica to write and upload a block.")

	// docs/evaluate/benchmarks.md, "Production load".
	source = "make bench NAME=load"
	add(&m.newSeriesUs, "measured.new-series-us", 170, "CPU microseconds per replica to write and compact a series.")
	add(&m.tenantBytes, "measured.tenant-bytes", 480_000, "Bytes of memory per tenant and replica, without series.")

	// docs/evaluate/benchmarks.md, "Ingestion with replication factor 3", row "all".
	source = "make bench NAME=cluster"
	add(&m.clusterWriteNs, "measured.cluster-write-ns", 6421, "CPU nanoseconds to ingest a sample with 3 replicas.")

	// docs/evaluate/benchmarks.md, "Compaction": 4.9 s for 50,000 series of 1,440 samples.
	source = "make bench NAME=compact"
	add(&m.compactionNs, "measured.compaction-ns", 68, "CPU nanoseconds per sample for one compaction.")

	// docs/evaluate/benchmarks.md, "Queries over a year", row "Floats at 15 seconds".
	source = "make bench NAME=years"
	add(&m.rollupNs, "measured.rollup-ns", 46, "CPU nanoseconds per sample to build a rollup.")

	// docs/evaluate/benchmarks.md, "Dashboard queries": 449 ms for 382 instant queries, and 990 ms for the 238
	// range queries that are not limited to one node.
	source = "make bench NAME=queries"
	add(&m.ruleMs, "measured.rule-ms", 1.2, "CPU milliseconds per rule evaluation on a single node.")
	add(&m.queryMs, "measured.query-ms", 4.2, "CPU milliseconds per dashboard query on a single node.")

	// docs/evaluate/benchmarks.md, "Soak test": the highest rate of the table.
	source = "make suites ONLY=soak"
	add(&m.nodeRequests, "measured.node-requests", 430, "Background bucket requests per node and hour.")

	// docs/evaluate/benchmarks.md, "Traffic between zones".
	source = "make bench NAME=zones"
	add(&m.crossZoneSample, "measured.cross-zone-sample-bytes", 10.6, "Bytes between zones per sample.")
	add(&m.crossZoneRule, "measured.cross-zone-rule-bytes", 2_082, "Bytes between zones per rule evaluation.")
	add(&m.crossZoneQuery, "measured.cross-zone-query-bytes", 135_951,
		"Bytes between zones per dashboard query. The default includes a concurrent write.")
	return all
}

func (in *inputs) registerFlags(f *flag.FlagSet) {
	duration.Var(f, &in.scrapeInterval, "scrape-interval", 15*time.Second, "Time between two samples of a series.")
	duration.RetentionVar(f, &in.retention, "retention", 395*day, "Retention period of the samples.")
	duration.Var(f, &in.packAfter, "pack-blocks-after", 0,
		"Value of limits.pack_blocks_after, such as 14d. 0 packs no blocks.")
	f.IntVar(&in.zones, "zones", 3, "Number of zones: 3 for three replicas, or 1 for no replication.")
	for _, p := range in.parameters() {
		f.Float64Var(p.value, p.name, p.fallback, p.help)
	}
}

// validate returns a usage error for the first invalid flag.
func (in *inputs) validate() error {
	for _, p := range in.parameters() {
		if v := *p.value; math.IsNaN(v) || v < 0 || v > maxValue {
			return cli.Usagef("-%s is %v: must be between 0 and %v", p.name, v, maxValue)
		}
	}

	isFraction := func(v float64) bool { return v >= 0.01 && v <= 1 }
	const fraction = "must be between 0.01 and 1"
	a := &in.assumed
	for _, check := range []struct {
		valid       bool
		name        string
		value       any
		requirement string
	}{
		{in.series >= 1 && in.series == math.Trunc(in.series), "series", in.series, "must be a positive integer"},
		{
			in.tenants >= 1 && in.tenants <= in.series && in.tenants == math.Trunc(in.tenants), "tenants", in.tenants,
			"must be a positive integer, and at most -series",
		},
		{in.zones == 1 || in.zones == 3, "zones", in.zones, "must be 1 or 3, because no other layout is measured"},
		{in.scrapeInterval > 0, "scrape-interval", duration.Text(in.scrapeInterval), "must be positive"},
		{in.retention > 0, "retention", duration.Text(in.retention), "must be positive, such as 90d"},
		{
			in.scrapeInterval <= in.retention, "scrape-interval", duration.Text(in.scrapeInterval),
			"must not exceed -retention",
		},
		{
			in.packAfter == 0 || in.packAfter >= day, "pack-blocks-after", duration.Text(in.packAfter),
			"must be 0 or at least 1d, because the estimate assumes that whole days are packed",
		},
		{isFraction(a.utilization), "assume.utilization", a.utilization, fraction},
		{isFraction(a.seriesMemoryFraction), "assume.series-memory-fraction", a.seriesMemoryFraction, fraction},
		{a.memoryPerCore >= 0.5, "assume.memory-per-core", a.memoryPerCore, "must be at least 0.5"},
		{a.seriesPerNode >= 1, "assume.series-per-node", a.seriesPerNode, "must be at least 1"},
	} {
		if !check.valid {
			return cli.Usagef("-%s is %v: %s", check.name, check.value, check.requirement)
		}
	}
	return nil
}
