package cost

import (
	"math"
	"time"
)

const (
	gib     = 1 << 30
	mib     = 1 << 20
	million = 1e6

	day = 24 * time.Hour
	// month is the billing month of cloud providers.
	month = 730 * time.Hour
)

// These constants describe Duramen with its default settings.
const (
	// walHours and localBlockHours are the hours of samples on the disk of an ingester. Each of these blocks
	// covers blockHours. See "Formulas" in docs/operations/capacity-planning.md.
	walHours, localBlockHours, blockHours = 3, 12, 2
	// An ended series stays in memory for up to regularStayHours. If that would exceed earlyExcess times the active
	// series, early compactions shorten the stay, to no less than earlyStayHours. They then write a block every
	// earlyBlockHours. See "Early compaction" in docs/concepts/series-and-memory.md.
	regularStayHours, earlyStayHours, earlyExcess, earlyBlockHours = 3, 0.85, 1, 0.5
	// diskCacheBytes is the default of chunkstore.disk_cache.max_bytes.
	diskCacheBytes = 10 * gib
	// compactionPasses is the number of times that the compactor writes a sample of a large tenant. See
	// "Compaction of large tenants" in docs/operations/capacity-planning.md.
	compactionPasses = 3
	// bytesPerWrite follows from a chunk file of 64 MiB, whose upload takes 4 parts and 2 further requests.
	bytesPerWrite = 64.0 * mib / 6
	// bytesPerRead is the size of the compactor's reads during verification. Most of its other reads are larger.
	bytesPerRead = 4 * mib
)

// inputs holds all parameters of the model. The method parameters describes the numeric fields.
type inputs struct {
	scrapeInterval, retention time.Duration
	packAfter                 time.Duration // 0 if blocks are not packed
	zones                     int           // 1 for a single node, or 3 for one replica in each of 3 zones

	series, churn, tenants, ruleEvaluations, dashboardQueries float64

	price struct{ core, memory, disk, bucket, writes, reads, crossZone float64 }

	assumed struct {
		utilization, seriesMemoryFraction, memoryPerCore, seriesPerNode float64
		clusterQueryFactor, readsPerQuery                               float64
	}

	measured struct {
		plainBytes, packedBytes, walBytes, indexBytes, memoryBytes float64
		singleWriteNs, clusterWriteNs, flushNs                     float64
		compactionNs, rollupNs, packNs                             float64
		ruleMs, queryMs                                            float64
		newSeriesUs, tenantBytes                                   float64
		nodeRequests                                               float64
		crossZoneSample, crossZoneRule, crossZoneQuery             float64
	}
}

// item is one line of the monthly bill.
type item struct {
	Name     string  `json:"name"`
	Quantity float64 `json:"quantity"`
	Unit     string  `json:"unit"`
	Dollars  float64 `json:"dollars_per_month"`
}

// bill is the monthly cost of an installation.
type bill struct {
	Items   []item  `json:"items"`
	Dollars float64 `json:"dollars_per_month"`
}

// estimate returns the monthly bill after the bucket has reached its retention. It is pure, and requires
// valid inputs.
func estimate(in *inputs) bill {
	cores, memory, disk := in.machines()
	writes, reads := in.bucketRequests()

	var b bill
	add := func(name string, quantity float64, unit string, price float64) {
		b.Items = append(b.Items, item{Name: name, Quantity: quantity, Unit: unit, Dollars: quantity * price})
		b.Dollars += quantity * price
	}
	add("CPU", cores, "cores", in.price.core)
	add("Memory", memory, "GiB", in.price.memory)
	add("Local disks", disk, "GiB", in.price.disk)
	add("Bucket storage", in.bucketBytes()/gib, "GiB", in.price.bucket)
	add("Bucket writes", writes/1000, "thousand requests", in.price.writes)
	add("Bucket reads", reads/1000, "thousand requests", in.price.reads)
	add("Traffic between zones", in.crossZoneBytes()/gib, "GiB", in.price.crossZone)
	return b
}

// samples returns the number of samples that clients write during d.
func (in *inputs) samples(d time.Duration) float64 {
	return in.series * d.Seconds() / in.scrapeInterval.Seconds()
}

// queries returns the number of rule evaluations and of dashboard queries during d.
func (in *inputs) queries(d time.Duration) (rules, dashboards float64) {
	scale := in.series / million * d.Minutes()
	return in.ruleEvaluations * scale, in.dashboardQueries * scale
}

// packs reports whether blocks are packed before retention deletes them.
func (in *inputs) packs() bool { return in.packAfter > 0 && in.packAfter < in.retention }

// seriesInMemory returns the peak number of active and ended series in one zone.
func (in *inputs) seriesInMemory() float64 {
	return in.series * (1 + min(in.churn*regularStayHours, max(earlyExcess, in.churn*earlyStayHours)))
}

// indexedSeries returns the sum of the series of the blocks that an ingester writes during d.
func (in *inputs) indexedSeries(d time.Duration) float64 {
	hoursPerBlock := float64(blockHours)
	if in.churn*regularStayHours > earlyExcess {
		hoursPerBlock = earlyBlockHours
	}
	return in.series*d.Hours()/hoursPerBlock + in.newSeries(d)
}

// newSeries returns the number of series that are replaced during d.
func (in *inputs) newSeries(d time.Duration) float64 { return in.series * in.churn * d.Hours() }

func (in *inputs) nodes() float64 {
	return float64(in.zones) * math.Ceil(in.series/in.assumed.seriesPerNode)
}

// machines returns the cores, and the GiB of memory and disk, of all zones. Each zone holds all series.
func (in *inputs) machines() (cores, memory, disk float64) {
	m, zones := &in.measured, float64(in.zones)

	seriesBytes := in.seriesInMemory()*m.memoryBytes + (in.tenants-1)*m.tenantBytes
	zoneMemory := math.Ceil(seriesBytes / in.assumed.seriesMemoryFraction / gib)
	zoneCores := math.Ceil(max(in.busyCores()/zones/in.assumed.utilization, zoneMemory/in.assumed.memoryPerCore))

	zoneData := in.samples(walHours*time.Hour)*m.walBytes + in.samples(localBlockHours*time.Hour)*m.plainBytes +
		in.indexedSeries(localBlockHours*time.Hour)*m.indexBytes
	disk = math.Ceil((zones*zoneData/in.assumed.utilization + in.nodes()*diskCacheBytes) / gib)

	return zones * zoneCores, zones * zoneMemory, disk
}

// busyCores returns the mean CPU usage of all zones.
func (in *inputs) busyCores() float64 {
	m := &in.measured
	writeNs, queryFactor := m.singleWriteNs, 1.0
	if in.zones > 1 {
		writeNs, queryFactor = m.clusterWriteNs, in.assumed.clusterQueryFactor
	}

	sampleNs := writeNs + float64(in.zones)*m.flushNs + compactionPasses*m.compactionNs + m.rollupNs
	if in.packs() {
		sampleNs += m.packNs
	}
	rules, dashboards := in.queries(time.Second)
	return in.samples(time.Second)*sampleNs/1e9 + float64(in.zones)*in.newSeries(time.Second)*m.newSeriesUs/1e6 +
		queryFactor*(rules*m.ruleMs+dashboards*m.queryMs)/1e3
}

// bucketBytes returns the size of the bucket. Compaction leaves one replica.
func (in *inputs) bucketBytes() float64 {
	churnBytes := in.newSeries(in.retention) * in.measured.indexBytes
	if !in.packs() {
		return churnBytes + in.samples(in.retention)*in.measured.plainBytes
	}
	return churnBytes + in.samples(in.packAfter)*in.measured.plainBytes +
		in.samples(in.retention-in.packAfter)*in.measured.packedBytes
}

// bucketRequests returns the requests per month.
func (in *inputs) bucketRequests() (writes, reads float64) {
	m := &in.measured
	plain := in.samples(month)*m.plainBytes + in.newSeries(month)*m.indexBytes

	// Each zone uploads a replica. A later job reads each uploaded block and each output of a compaction. The
	// compactor also reads its outputs back to verify them.
	written := (float64(in.zones) + compactionPasses) * plain
	read := written + compactionPasses*plain
	if in.packs() {
		packed := in.samples(month) * m.packedBytes
		written += packed
		read += plain + packed
	}

	// Background requests include listings, which have the price of writes.
	background := in.nodes() * m.nodeRequests * month.Hours()
	_, dashboards := in.queries(month)
	return written/bytesPerWrite + background, read/bytesPerRead + dashboards*in.assumed.readsPerQuery
}

// crossZoneBytes returns the traffic between zones per month.
func (in *inputs) crossZoneBytes() float64 {
	if in.zones == 1 {
		return 0
	}
	m := &in.measured
	rules, dashboards := in.queries(month)
	return in.samples(month)*m.crossZoneSample + rules*m.crossZoneRule + dashboards*m.crossZoneQuery
}
