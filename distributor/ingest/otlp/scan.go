package otlp

import (
	"errors"
	"sync"
	"unsafe"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// A scan finds the data points of an encoded request that are in the conversion cache. These points need
// neither the decoder nor the converter.
//
// The scan checks only the bytes that it interprets. All other bytes of a cached point, and of its metric, scope
// and resource, are part of its key. The decoder and the filter have therefore accepted them before.

// maxScannedBytes is the size of the largest request that is scanned. It bounds the time between two checks for
// cancellation.
const maxScannedBytes = 16 << 20

// Buffers with more elements or bytes are not reused.
const (
	maxPooledElements = 1 << 16
	maxPooledBytes    = 4 << 20
)

// maxPendingPoints is the number of points that are looked up together.
const maxPendingPoints = 64

// These are the numbers of the fields that lead from a request to its data points. A metric holds its
// data in one of the fields of pointLayouts.
const (
	resourcesField   = 1
	scopesField      = 2
	metricsField     = 2
	descriptionField = 2
	pointsField      = 1
)

// errUnscannable ends the scan of a request that is malformed, or has an encoding that no known client uses.
var errUnscannable = errors.New("the request cannot be scanned")

//nolint:gochecknoglobals // It is a constant.
var protocolKey = conversioncache.NewKey("otlp")

// scannedResource describes one ResourceMetrics message.
type scannedResource struct {
	encoded []byte
	key     conversioncache.Key
	record  conversioncache.Record // see target.record; nil if the resource is not cached
	// The points of the resource are scan.points[from:to].
	from, to int
	// cached is true if the decoder need not read any part of the resource.
	cached bool
}

// scannedPoint describes one data point.
type scannedPoint struct {
	key conversioncache.Key
	// record is nil if the point must pass through the converter. See pointHeader for its layout.
	record     conversioncache.Record
	start, end pcommon.Timestamp
	values     int32 // index of the first of its scan.values
	metric     int32 // index in scan.descriptions
	hasKey     bool
}

// pendingPoint is a point that has not been looked up yet.
type pendingPoint struct {
	encodedPoint

	index int // in scan.points
}

// scannedMetric holds the properties that the points of a metric share.
type scannedMetric struct {
	key    conversioncache.Key
	layout *pointLayout
}

// scan is the result of scanning one request. It lists nothing if the request cannot be scanned.
type scan struct {
	cache   conversioncache.Handle
	request *remotewrite.Request
	latest  pcommon.Timestamp // the latest accepted timestamp

	hits     int // number of points with a record
	resource scannedResource
	scanBuffers
}

// scanBuffers is the part of a scan that is reused for later requests.
type scanBuffers struct {
	resources    []scannedResource
	points       []scannedPoint
	descriptions [][]byte // of the metrics
	pending      []pendingPoint
	lookups      []conversioncache.Lookup // one for each pending point
	reader       valueReader
	identity     []byte // the next part of a key
	pruned       []byte // see scan.uncached
}

//nolint:gochecknoglobals // It only recycles memory.
var scans = sync.Pool{New: func() any { return new(scan) }}

// newScan returns an empty scan. The caller must call release.
func newScan(cache conversioncache.Handle, f *filter) *scan {
	s, _ := scans.Get().(*scan)
	s.cache, s.request, s.latest = cache, f.request, f.latest
	s.reader.customBuckets = f.settings.ConvertHistogramsToNHCB
	return s
}

func (s *scan) release() {
	s.discard()
	*s = scan{scanBuffers: s.scanBuffers}
	if cap(s.points)+cap(s.reader.values) <= maxPooledElements && cap(s.pruned)+cap(s.identity) <= maxPooledBytes {
		scans.Put(s)
	}
}

// discard drops the results of s.
func (s *scan) discard() {
	s.hits = 0
	s.resources, s.points, s.descriptions = emptied(s.resources), emptied(s.points), emptied(s.descriptions)
	s.pending, s.lookups, s.reader.values = emptied(s.pending), emptied(s.lookups), emptied(s.reader.values)
}

// emptied returns list without elements, and drops the pointers that they hold.
func emptied[T any](list []T) []T {
	clear(list)
	return list[:0]
}

// run scans a request. epoch identifies the tenant's limits. It returns only the errors of the memory limit.
func (s *scan) run(body []byte, epoch uint64) error {
	if !s.cache.Enabled() || len(body) > maxScannedBytes {
		return nil
	}

	var err error
	root, fields := protocolKey.WithNumber(epoch), fieldReader{message: body}
	for err == nil && fields.next() {
		err = errUnscannable
		if fields.is(resourcesField, protowire.BytesType) && len(fields.value()) > 0 {
			err = s.scanResource(root, fields.value())
		}
	}
	if fields.failed || errors.Is(err, errUnscannable) {
		s.discard()
		return nil
	}
	return err
}

func (s *scan) scanResource(parent conversioncache.Key, message []byte) error {
	s.identity = s.identity[:0]
	key, err := s.identify(parent, message, scopesField)
	if err != nil {
		return err
	}
	r := &s.resource
	*r = scannedResource{encoded: message, key: key, record: s.cache.Get(key), from: len(s.points), cached: true}
	if err := s.scanChildren(message, scopesField, func(b []byte) error { return s.scanScope(key, b) }); err != nil {
		return err
	}
	if err := s.lookUpPending(); err != nil {
		return err
	}
	r.to = len(s.points)

	// The filter needs all points to find those that are too old.
	points, span := s.points[r.from:], timeSpan{}
	for i := range points {
		span.include(points[i].end)
	}
	for i := range points {
		if span.isTooLong() {
			points[i].record = nil
		}
		if points[i].record == nil {
			r.cached = false
		} else {
			s.hits++
		}
	}
	s.resources = append(s.resources, *r)
	return s.request.Charge(int(unsafe.Sizeof(*r)))
}

func (s *scan) scanScope(parent conversioncache.Key, message []byte) error {
	s.identity = s.identity[:0]
	key, err := s.identify(parent, message, metricsField)
	if err != nil {
		return err
	}
	return s.scanChildren(message, metricsField, func(b []byte) error { return s.scanMetric(key, b) })
}

func (s *scan) scanMetric(parent conversioncache.Key, message []byte) error {
	var (
		m                 scannedMetric
		data, description []byte
		dataField         protowire.Number
	)
	s.identity = s.identity[:0]
	fields := fieldReader{message: message}
	for fields.next() {
		layout := pointLayouts[fields.number]
		switch {
		case layout != nil && (m.layout != nil || fields.wireType != protowire.BytesType):
			return errUnscannable
		case layout != nil:
			m.layout, data, dataField = layout, fields.value(), fields.number
			continue
		case fields.is(descriptionField, protowire.BytesType):
			description = fields.value()
		}
		s.identity = append(s.identity, fields.encoded()...)
	}
	if fields.failed {
		return errUnscannable
	}

	s.identity = protowire.AppendTag(s.identity, dataField, protowire.BytesType)
	var err error
	if m.key, err = s.identify(parent, data, pointsField); err != nil {
		return err
	}
	before := len(s.points)
	if err := s.scanChildren(data, pointsField, func(b []byte) error { return s.scanPoint(&m, b) }); err != nil {
		return err
	}
	if len(s.points) == before {
		return nil
	}
	s.descriptions = append(s.descriptions, description)
	return s.request.Charge(int(unsafe.Sizeof(description)))
}

func (s *scan) scanPoint(m *scannedMetric, message []byte) error {
	var encoded encodedPoint
	if !encoded.read(message, m.layout) || encoded.end() == 0 { // A timestamp bounds the memory per byte of input.
		return errUnscannable
	}

	p := scannedPoint{start: encoded.start(), end: encoded.end(), metric: int32(len(s.descriptions))}
	p.key, p.hasKey = s.reader.key(m.key, &encoded)
	if p.hasKey && s.resource.record != nil && millisecond <= p.end && p.end <= s.latest {
		s.pending = append(s.pending, pendingPoint{encoded, len(s.points)})
		s.lookups = append(s.lookups, conversioncache.Lookup{Key: p.key})
	}
	s.points = append(s.points, p)

	if len(s.pending) == maxPendingPoints {
		if err := s.lookUpPending(); err != nil {
			return err
		}
	}
	return s.request.Charge(int(unsafe.Sizeof(p)))
}

// lookUpPending looks up the pending points, and reads the values of those that are cached.
func (s *scan) lookUpPending() error {
	s.cache.GetAll(s.lookups)
	for i, l := range s.lookups {
		if l.Record == nil {
			continue
		}
		first := len(s.reader.values)
		size, ok := s.reader.read(&s.pending[i].encodedPoint, isDeltaRecord(l.Record))
		if p := &s.points[s.pending[i].index]; ok {
			p.record, p.values = l.Record, int32(first)
		}
		if err := s.request.Charge(size); err != nil {
			return err
		}
	}
	s.pending, s.lookups = emptied(s.pending), emptied(s.lookups)
	return nil
}

// identify returns the key of a message. It consists of s.identity and of all fields except the children.
func (s *scan) identify(
	parent conversioncache.Key, message []byte, children protowire.Number,
) (conversioncache.Key, error) {
	fields := fieldReader{message: message}
	for fields.next() {
		if !fields.is(children, protowire.BytesType) {
			s.identity = append(s.identity, fields.encoded()...)
		}
	}
	if fields.failed {
		return parent, errUnscannable
	}
	return parent.With(s.identity), s.request.Charge(len(s.identity))
}

// scanChildren calls visit for the children of a message that identify has accepted.
func (s *scan) scanChildren(message []byte, children protowire.Number, visit func([]byte) error) error {
	before := len(s.points)
	for fields := (fieldReader{message: message}); fields.next(); {
		if fields.is(children, protowire.BytesType) {
			if err := visit(fields.value()); err != nil {
				return err
			}
		}
	}
	if len(s.points) == before { // No key covers the message, so the decoder must check it.
		s.resource.cached = false
	}
	return nil
}
