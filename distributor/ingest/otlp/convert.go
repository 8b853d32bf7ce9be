package otlp

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/storage/remote/otlptranslator/prometheusremotewrite"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/collision"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// warningUnknownFields is the reason of the warning for a request with data points in unknown fields.
const warningUnknownFields = "unknown_fields"

const collisionAdvice = "give each sender its own " + instanceAttribute + ", or keep the difference with " +
	"otlp_promote_resource_attributes or otlp_translation_strategy"

// maxPooledEntries limits the maps that are reused, because each later request clears them.
const maxPooledEntries = 512

// noPoint marks a sample of target_info in summary.pointOf.
const noPoint = -1

// summary holds the facts about an export request that its response needs.
type summary struct {
	// skipped is the number of points that the conversion has rejected.
	skipped int
	// pointOf holds a point number for each series of the write request. It is noPoint if the
	// series has no point, or if skipped includes the point.
	pointOf []int32
	// anonymous is true if a resource lacks instanceAttribute.
	anonymous bool
}

// rejectedPoints returns the number of points that were not stored completely, given the indexes of the
// series that the distributor has rejected. It overwrites the argument.
func (s *summary) rejectedPoints(series []int32) int {
	points := series[:0]
	for _, i := range series {
		if s.pointOf[i] != noPoint {
			points = append(points, s.pointOf[i])
		}
	}
	slices.Sort(points)
	return s.skipped + len(slices.Compact(points))
}

// family identifies the metadata of a metric family.
type family struct {
	name     string
	metadata metadata.Metadata
}

// conversion holds the state of one export request. It is the storage.AppenderV2 of Prometheus' converter.
type conversion struct {
	summary

	request    *remotewrite.Request
	settings   *settings
	collisions *collision.Checker
	filter     filter
	accepted   int32 // number of points whose samples were added or have collided

	scan        *scan
	nextScanned int   // the first of scan.points that addCachedPoints has not reached
	nextMetric  int32 // the first of scan.descriptions whose metadata addCachedPoints has not added

	// These fields describe the current resource. points lists its decoded points for which the converter has yet
	// to append samples. After these samples, the converter appends target_info.
	target target
	span   timeSpan // of the accepted points
	points []point

	// last is the latest family. A collector repeats the metadata for each resource.
	last     family
	infos    map[infoKey]bool // the samples of target_info
	families map[family]bool  // the metadata that the request already has

	converter *prometheusremotewrite.PrometheusConverter // nil until a point needs it
	fail      context.CancelCauseFunc                    // stops the converter

	// These buffers hold parts of the current point.
	encoded remotewrite.EncodedLabels
	record  conversioncache.Record
	names   []string
}

//nolint:gochecknoglobals // It only recycles memory.
var conversions = sync.Pool{New: func() any {
	return &conversion{infos: map[infoKey]bool{}, families: map[family]bool{}}
}}

// newConversion returns an empty conversion. The caller must call release.
func newConversion(in distributor.Input, s *settings, r *remotewrite.Request) *conversion {
	c, _ := conversions.Get().(*conversion)
	c.request, c.settings = r, s
	c.filter = filter{request: r, settings: s, latest: pcommon.NewTimestampFromTime(time.UnixMilli(in.MaxTime+1)) - 1}
	c.scan = newScan(in.Cache, &c.filter)
	return c
}

// release clears c, and keeps only its maps for a later request.
func (c *conversion) release() {
	c.scan.release()
	if len(c.infos)+len(c.families) <= maxPooledEntries {
		clear(c.infos)
		clear(c.families)
		*c = conversion{infos: c.infos, families: c.families}
		conversions.Put(c)
	}
}

// convert adds the samples, exemplars and metadata of an export request to r.
func convert(
	ctx context.Context, in distributor.Input, isJSON bool, s *settings, r *remotewrite.Request,
) (_ summary, err error) {
	body := in.Body
	if isJSON {
		t := newTranscoder(r)
		defer t.release()
		if body, err = t.transcode(body); err != nil {
			return summary{}, err
		}
	}

	r.MergeAdvice = collisionAdvice
	c := newConversion(in, s, r)
	defer c.release()
	if err := c.scan.run(body, s.epoch); err != nil {
		return summary{}, err
	}
	if body, err = c.scan.uncached(body); err != nil {
		return summary{}, err
	}
	decoded, err := decode(body, r)
	if err != nil {
		return summary{}, err
	}

	uncached := decoded.DataPointCount()
	if err := r.Charge(uncached * pointBytes); err != nil {
		return summary{}, err
	}
	sent := uncached + c.scan.hits
	if c.collisions, err = collision.NewChecker(in, r, sent); err != nil {
		return summary{}, err
	}
	defer c.collisions.Release()
	c.points = make([]point, 0, uncached)
	c.pointOf = make([]int32, 0, uncached+len(c.scan.reader.values)+len(c.scan.resources))

	if err := c.addResources(ctx, decoded.ResourceMetrics()); err != nil {
		return summary{}, err
	}
	c.skipped += sent - int(c.accepted)
	return c.summary, nil
}

// addResources adds the resources of the request in their order.
func (c *conversion) addResources(ctx context.Context, decoded pmetric.ResourceMetricsSlice) error {
	next := 0
	for i := range max(len(c.scan.resources), decoded.Len()) {
		var scanned scannedResource
		if len(c.scan.resources) > 0 {
			scanned = c.scan.resources[i]
		}
		c.target, c.span = targetOf(scanned.record), timeSpan{}

		if scanned.cached {
			c.warnAboutResource(c.target.shortened)
		} else {
			if err := c.addDecoded(ctx, decoded.At(next), &scanned); err != nil {
				return err
			}
			next++
		}
		if err := c.finishResource(&scanned); err != nil {
			return err
		}
	}
	return nil
}

// finishResource adds the remaining cached points and target_info, and caches the resource.
func (c *conversion) finishResource(scanned *scannedResource) error {
	c.anonymous = c.anonymous || c.target.anonymous
	if err := c.addCachedPoints(scanned.to); err != nil || c.span.isEmpty() {
		return err
	}
	if scanned.encoded != nil && scanned.record == nil {
		c.record = c.record[:0]
		c.target.record(&c.record)
		c.scan.cache.Put(scanned.key, c.record)
	}
	return c.addTargetInfo()
}

// addDecoded passes the decoded part of a resource through the filter and the converter.
func (c *conversion) addDecoded(ctx context.Context, rm pmetric.ResourceMetrics, scanned *scannedResource) error {
	c.filter.sources = c.filter.sources[:0]
	for i := scanned.from; i < scanned.to; i++ {
		if c.scan.points[i].record == nil {
			c.filter.sources = append(c.filter.sources, int32(i))
		}
	}
	if err := c.prepare(rm); err != nil || len(c.points) == 0 {
		return err
	}

	if c.converter == nil {
		c.converter = prometheusremotewrite.NewPrometheusConverter(c)
	}
	// After an error of the appender, the converter continues with the next metric until ctx ends.
	ctx, c.fail = context.WithCancelCause(ctx)
	defer c.fail(nil)

	// Each resource is converted separately, because the number of its target_info samples is unknown.
	single := pmetric.NewMetrics()
	rm.MoveTo(single.ResourceMetrics().AppendEmpty())

	// The annotations report conditions that lose no data, such as attributes that share a label.
	_, err := c.converter.FromMetrics(ctx, single, c.settings.forConverter())
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil: // The filter prevents all known errors. The number of skipped points would be unknown.
		return errkind.New(errkind.Invalid, "convert OTLP request: %.500s", err.Error())
	case len(c.points) > 0:
		return errkind.New(errkind.Invalid, "convert OTLP request: the converter skipped data points")
	}
	return nil
}

// prepare makes a resource ready for the converter, and lists its valid points.
func (c *conversion) prepare(rm pmetric.ResourceMetrics) error {
	attributes := rm.Resource().Attributes()
	_, identified := attributes.Get(instanceAttribute)
	c.target.anonymous = !identified

	identity := c.hashAttributes(attributes) // includes the attributes that are dropped
	if err := c.trimResource(attributes); err != nil {
		return err
	}
	c.warnAboutResource(c.target.shortened)
	if !c.filter.resource(rm) {
		return nil
	}

	c.deriveInstance(attributes)
	c.listPoints(rm, identity)
	c.nameScopes(rm)
	if err := c.exportTargetLabels(attributes, c.points); err != nil {
		return err
	}
	if err := c.markDeltas(c.points); err != nil {
		return err
	}
	return c.promoteHALabels(attributes, c.points)
}

// Append implements storage.AppenderV2. It fails only if the request needs too much memory.
func (c *conversion) Append(
	_ storage.SeriesRef, lset labels.Labels, start, t int64, v float64, h *histogram.Histogram,
	fh *histogram.FloatHistogram, opts storage.AOptions,
) (_ storage.SeriesRef, err error) {
	f := family{opts.MetricFamilyName, opts.Metadata}
	switch {
	case len(c.points) > 0:
		s := remotewrite.Sample{Labels: lset, ST: start, T: t, V: v, H: h, FH: fh, Exemplars: opts.Exemplars}
		if err = c.addConverted(&s, f); err != nil {
			c.fail(err)
		}
	case len(c.target.info) == 0: // addTargetInfo adds the samples.
		c.target.info.Set(c.fitTargetInfo(lset))
		c.target.family = f
	}
	return 0, err
}

// Commit implements storage.AppenderV2. The converter does not call it.
func (*conversion) Commit() error { return nil }

// Rollback implements storage.AppenderV2. The converter does not call it.
func (*conversion) Rollback() error { return nil }

// addConverted adds a sample of the converter, which belongs to c.points[0].
func (c *conversion) addConverted(s *remotewrite.Sample, f family) error {
	p := &c.points[0]
	if p.appended == 0 {
		p.stream += c.hashAttributes(p.attributes)
		if err := c.addCachedPoints(int(p.source)); err != nil {
			return err
		}
	}
	c.encoded.Set(s.Labels)
	if p.cacheable {
		c.recordSample(p, c.encoded, f)
	}

	err := c.addPointSample(p, c.encoded, s)
	if p.appended == p.samples {
		c.points = c.points[1:]
	}
	if err != nil {
		return err
	}
	return c.addFamily(f)
}

// addPointSample adds the next sample of p, which has the given labels.
//
// It keeps the start timestamp even if the tenant does not store it, because ingesters use it to
// detect series with several writers.
func (c *conversion) addPointSample(p *point, lset remotewrite.EncodedLabels, s *remotewrite.Sample) error {
	number := c.accepted
	p.appended++
	isLast := p.appended == p.samples
	if isLast {
		c.accepted++
		c.span.include(p.end)
	}
	if p.isDelta && !c.settings.storesStartTimestamps { // Several writers of deltas are not a fault.
		s.ST = 0
	}

	// The sum, the count and the last bucket or quantile cover all metric names of a point.
	if !p.rejected && (p.appended <= 2 || isLast) {
		identity := p.identify(number)
		s.Origin = identity.Origin()
		var err error
		if p.rejected, err = c.collisions.Check(lset, identity); err != nil {
			return err
		}
		if p.rejected {
			c.skipped++
			for i := range int(p.appended) - 1 {
				c.pointOf[len(c.pointOf)-1-i] = noPoint
			}
		}
	}

	if p.rejected {
		return c.collisions.Reject(lset)
	}
	c.pointOf = append(c.pointOf, number)
	return c.request.AddEncoded(lset, s)
}

func (c *conversion) addFamily(f family) (err error) {
	if f != c.last && !c.families[f] {
		c.families[f], err = true, c.request.AddFamily(f.name, f.metadata)
	}
	// Replace even an equal family. Strings are compared in constant time only if they share their memory.
	c.last = f
	return err
}
