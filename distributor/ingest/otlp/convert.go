package otlp

import (
	"context"
	"slices"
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
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// warningUnknownFields is the reason of the warning for a request with data points in unknown fields.
const warningUnknownFields = "unknown_fields"

const collisionAdvice = "give each sender its own " + instanceAttribute + ", or keep the difference with " +
	"otlp_promote_resource_attributes or otlp_translation_strategy"

// infoBytes is the memory of an entry in conversion.infos, with room to grow.
const infoBytes = 64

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

// infoKey identifies a sample of target_info by the hash of its labels and its timestamp.
type infoKey struct {
	series uint64
	t      int64
}

// conversion holds the state of one export request. It is the storage.AppenderV2 of Prometheus' converter.
type conversion struct {
	summary

	request    *remotewrite.Request
	settings   *settings
	collisions *collision.Checker
	fail       context.CancelCauseFunc

	points []point
	// The next sample belongs to points[current], which already has the given number of samples. After the
	// points of a resource, the converter appends target_info.
	current, appended int32
	targetInfo        labels.Labels // of the current resource; empty before its first sample
	targetInfoHash    uint64
	infos             map[infoKey]bool // the samples of target_info

	// families holds the metadata that the request already has, and last is its latest entry. A
	// collector repeats the metadata for each resource.
	families map[family]bool
	last     family
}

// convert decodes an export request and adds its samples, exemplars and metadata to r.
func convert(
	ctx context.Context, in distributor.Input, isJSON bool, s *settings, r *remotewrite.Request,
) (summary, error) {
	metrics, err := decode(in.Body, isJSON, r)
	if err != nil {
		return summary{}, err
	}
	sent := metrics.DataPointCount()
	if err := r.Charge(sent * pointBytes); err != nil {
		return summary{}, err
	}
	r.MergeAdvice = collisionAdvice
	collisions, err := collision.NewChecker(in, r, sent)
	if err != nil {
		return summary{}, err
	}

	// After an error of the appender, the converter continues with the next metric until ctx ends.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c := &conversion{
		request: r, settings: s, collisions: collisions, fail: cancel,
		points: make([]point, 0, sent), infos: map[infoKey]bool{}, families: map[family]bool{},
	}
	f := filter{request: r, settings: s, latest: pcommon.NewTimestampFromTime(time.UnixMilli(in.MaxTime+1)) - 1}
	converter := prometheusremotewrite.NewPrometheusConverter(c)

	// Each resource is converted separately, because the number of its target_info samples is unknown.
	single := pmetric.NewMetrics()
	resource := single.ResourceMetrics().AppendEmpty()
	for _, rm := range metrics.ResourceMetrics().All() {
		rm.MoveTo(resource)
		if err := c.prepare(resource, &f); err != nil {
			return summary{}, err
		}
		if int(c.current) == len(c.points) {
			continue
		}

		// The annotations report conditions that lose no data, such as attributes that share a label.
		_, err = converter.FromMetrics(ctx, single, s.Settings)
		switch {
		case ctx.Err() != nil:
			return summary{}, context.Cause(ctx)
		case err != nil: // The filter prevents all known errors. The number of skipped points would be unknown.
			return summary{}, errkind.New(errkind.Invalid, "convert OTLP request: %.500s", err.Error())
		case int(c.current) != len(c.points):
			return summary{}, errkind.New(errkind.Invalid, "convert OTLP request: the converter skipped data points")
		}
	}
	c.skipped += sent - len(c.points)
	return c.summary, nil
}

// prepare makes a resource ready for the converter, and lists its valid points.
func (c *conversion) prepare(rm pmetric.ResourceMetrics, f *filter) error {
	attributes := rm.Resource().Attributes()
	_, identified := attributes.Get(instanceAttribute)
	c.anonymous = c.anonymous || !identified
	c.targetInfo = labels.EmptyLabels()

	identity := c.hashAttributes(attributes) // includes the attributes that are dropped
	if err := c.trimResource(attributes); err != nil || !f.resource(rm) {
		return err
	}
	c.deriveInstance(attributes)
	c.listPoints(rm, identity)
	c.nameScopes(rm)
	if err := c.exportTargetLabels(attributes, c.points[c.current:]); err != nil {
		return err
	}
	if err := c.markDeltas(c.points[c.current:]); err != nil {
		return err
	}
	return c.promoteHALabels(attributes, c.points[c.current:])
}

// Append implements storage.AppenderV2. It fails only if the request needs too much memory.
//
// It keeps the start timestamp even if the tenant does not store it, because ingesters use it to
// detect series with several writers.
func (c *conversion) Append(
	_ storage.SeriesRef, lset labels.Labels, start, t int64, v float64, h *histogram.Histogram,
	fh *histogram.FloatHistogram, opts storage.AOptions,
) (_ storage.SeriesRef, err error) {
	s := remotewrite.Sample{Labels: lset, ST: start, T: t, V: v, H: h, FH: fh, Exemplars: opts.Exemplars}
	if int(c.current) < len(c.points) {
		err = c.addPointSample(&s)
	} else {
		err = c.addTargetInfo(&s)
	}
	if err == nil {
		err = c.addFamily(family{opts.MetricFamilyName, opts.Metadata})
	}
	if err != nil {
		c.fail(err)
	}
	return 0, err
}

// Commit implements storage.AppenderV2. The converter does not call it.
func (*conversion) Commit() error { return nil }

// Rollback implements storage.AppenderV2. The converter does not call it.
func (*conversion) Rollback() error { return nil }

func (c *conversion) addPointSample(s *remotewrite.Sample) error {
	number, p := c.current, &c.points[c.current]
	c.appended++
	isLast := c.appended == p.samples
	if p.isDelta && !c.settings.storesStartTimestamps { // Several writers of deltas are not a fault.
		s.ST = 0
	}

	// The sum, the count and the last bucket or quantile cover all metric names of a point.
	if !p.rejected && (c.appended <= 2 || isLast) {
		identity := c.identify(number, s.T)
		s.Origin = identity.Origin()
		var err error
		if p.rejected, err = c.collisions.Check(s.Labels, identity); err != nil {
			return err
		}
		if p.rejected {
			c.skipped++
			for i := range int(c.appended) - 1 {
				c.pointOf[len(c.pointOf)-1-i] = noPoint
			}
		}
	}
	if isLast {
		c.current, c.appended = number+1, 0
	}

	if p.rejected {
		return c.collisions.Reject(s.Labels)
	}
	c.pointOf = append(c.pointOf, number)
	return c.request.AddSample(s)
}

// addTargetInfo adds a sample of target_info, unless an equal resource has already added it.
func (c *conversion) addTargetInfo(s *remotewrite.Sample) error {
	if c.targetInfo.IsEmpty() {
		c.targetInfo = c.fitTargetInfo(s.Labels)
		c.targetInfoHash = c.targetInfo.Hash()
	}
	key := infoKey{c.targetInfoHash, s.T}
	if err := c.request.Charge(infoBytes); err != nil || c.infos[key] {
		return err
	}
	c.infos[key] = true
	c.pointOf = append(c.pointOf, noPoint)
	s.Labels = c.targetInfo
	return c.request.AddSample(s)
}

func (c *conversion) addFamily(f family) (err error) {
	if f != c.last && !c.families[f] {
		c.families[f], err = true, c.request.AddFamily(f.name, f.metadata)
	}
	// Replace even an equal family. Strings are compared in constant time only if they share their memory.
	c.last = f
	return err
}
