package otlp

import (
	"slices"
	"unsafe"

	"github.com/prometheus/common/model"
	"go.opentelemetry.io/collector/pdata/pcommon"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// This file writes the records of converted points to the cache, and turns cached points into samples.

// pointHeader starts the record of a point. The labels of the point's samples follow it.
type pointHeader struct {
	isDelta, isGauge bool
	stream           uint64
	samples          int32
	family           family // without the help text
}

func (h *pointHeader) write(r *conversioncache.Record) {
	r.AddBool(h.isDelta)
	r.AddBool(h.isGauge)
	r.AddNumber(h.stream)
	r.AddNumber(uint64(h.samples))
	h.family.write(r)
}

func (h *pointHeader) read(r *conversioncache.Record) {
	h.isDelta = r.ReadBool()
	h.isGauge = r.ReadBool()
	h.stream = r.ReadNumber()
	h.samples = int32(r.ReadNumber())
	h.family.read(r)
}

// isDeltaRecord returns pointHeader.isDelta.
func isDeltaRecord(r conversioncache.Record) bool { return r.ReadBool() }

func (f *family) write(r *conversioncache.Record) {
	r.AddString(f.name)
	r.AddString(string(f.metadata.Type))
	r.AddString(f.metadata.Unit)
}

func (f *family) read(r *conversioncache.Record) {
	f.name = r.ReadString()
	f.metadata.Type = model.MetricType(r.ReadString())
	f.metadata.Unit = r.ReadString()
}

// recordSample adds the labels of the next sample of p to its record. After the last sample, it caches the record.
func (c *conversion) recordSample(p *point, lset remotewrite.EncodedLabels, f family) {
	if p.appended == 0 {
		c.record = c.record[:0]
		header := pointHeader{p.isDelta, p.isGauge, p.stream, p.samples, f}
		header.write(&c.record)
	}
	if len(c.record) <= conversioncache.MaxRecordBytes { // The cache rejects a larger record.
		c.record.AddBytes(lset)
	}
	if p.appended+1 == p.samples {
		c.scan.cache.Put(c.scan.points[p.source].key, c.record)
	}
}

// addCachedPoints adds the samples of the cached points that precede scan.points[end], and that it has not
// added yet. The samples of a request thereby have the same order with and without the cache.
func (c *conversion) addCachedPoints(end int) error {
	for ; c.nextScanned < end; c.nextScanned++ {
		if scanned := &c.scan.points[c.nextScanned]; scanned.record != nil {
			if err := c.addCachedPoint(scanned); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *conversion) addCachedPoint(scanned *scannedPoint) error {
	var h pointHeader
	record := scanned.record
	h.read(&record)
	p := point{
		stream: h.stream, start: scanned.start, end: scanned.end, samples: h.samples,
		isDelta: h.isDelta, isGauge: h.isGauge,
	}
	if p.isDelta {
		p.start = deltaStart(p.start, p.end)
	}

	s := remotewrite.Sample{ST: millis(p.start), T: millis(p.end)}
	for _, v := range c.scan.reader.values[scanned.values:][:h.samples] {
		s.V, s.H, s.Exemplars, s.Origin = v.v, v.h, v.exemplars, 0
		if err := c.addPointSample(&p, record.ReadBytes(), &s); err != nil {
			return err
		}
	}

	if scanned.metric < c.nextMetric {
		return nil
	}
	c.nextMetric = scanned.metric + 1
	help := c.scan.descriptions[scanned.metric]
	h.family.metadata.Help = unsafe.String(unsafe.SliceData(help), len(help)) //nolint:gosec // The body outlives c.
	return c.addFamily(h.family)
}

// isCacheable reports whether each order of a point's attributes has the same result, because the key of a point
// ignores that order. The order matters if a key is repeated, or if several keys become one HA label.
func (c *conversion) isCacheable(attributes pcommon.Map) bool {
	s := c.settings
	c.names = c.names[:0]
	for key := range attributes.All() {
		for _, label := range [...]string{s.clusterLabel, s.replicaLabel} {
			if s.becomes(key, label) {
				key = label
			}
		}
		c.names = append(c.names, key)
	}
	slices.Sort(c.names)
	return len(slices.Compact(c.names)) == attributes.Len()
}
