package otlp

import (
	"math"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
)

// maxCachedPointBytes is the size of the largest data point that the cache serves. No string or list in such a
// point reaches a limit of the decoder or the filter.
const maxCachedPointBytes = 64 << 10

// These are the field numbers of data points.
const (
	startField = 2
	timeField  = 3

	doubleField = 4 // numbers
	intField    = 6

	countField = 4 // histograms and summaries
	sumField   = 5

	bucketCountsField = 6 // histograms with explicit bounds
	boundsField       = 7

	scaleField     = 6 // exponential histograms
	zeroCountField = 7
	positiveField  = 8
	negativeField  = 9

	quantilesField = 6 // summaries
)

// fieldSet is a set of field numbers.
type fieldSet uint16

func setOf(numbers ...protowire.Number) (s fieldSet) {
	for _, n := range numbers {
		s |= 1 << n
	}
	return s
}

func (s fieldSet) has(number protowire.Number) bool { return s&(1<<number) != 0 }

// pointLayout describes the fields of one type of data point. A test compares it with the protocol.
type pointLayout struct {
	metricType pmetric.MetricType
	// attributes and exemplars are repeated fields. exemplars is 0 if the type has none.
	attributes, exemplars, flags protowire.Number
	// byWireType holds the known fields.
	byWireType [protowire.BytesType + 1]fieldSet
	repeated   fieldSet
}

func newLayout(
	metricType pmetric.MetricType, attributes, exemplars, flags protowire.Number, varints, fixed, delimited fieldSet,
) *pointLayout {
	l := &pointLayout{metricType: metricType, attributes: attributes, exemplars: exemplars, flags: flags}
	l.repeated = setOf(attributes, exemplars)
	if metricType == pmetric.MetricTypeSummary {
		l.repeated = setOf(attributes, quantilesField)
	}
	l.byWireType[protowire.VarintType] = varints | setOf(flags)
	l.byWireType[protowire.Fixed64Type] = fixed | setOf(startField, timeField)
	l.byWireType[protowire.BytesType] = delimited | l.repeated
	return l
}

// pointLayouts holds the layouts by the number of the metric's field that contains the points. The conversion
// ignores the fields 11 to 14 of histograms: the minimum, the maximum and the zero threshold.
var pointLayouts = [fieldNumbers]*pointLayout{
	5: newLayout(pmetric.MetricTypeGauge, 7, 5, 8, 0, setOf(doubleField, intField), 0),
	7: newLayout(pmetric.MetricTypeSum, 7, 5, 8, 0, setOf(doubleField, intField), 0),
	9: newLayout(pmetric.MetricTypeHistogram, 9, 8, 10,
		0, setOf(countField, sumField, 11, 12), setOf(bucketCountsField, boundsField)),
	10: newLayout(pmetric.MetricTypeExponentialHistogram, 1, 11, 10,
		setOf(scaleField), setOf(countField, sumField, zeroCountField, 12, 13, 14),
		setOf(positiveField, negativeField)),
	11: newLayout(pmetric.MetricTypeSummary, 7, 0, 8, 0, setOf(countField, sumField), 0),
}

// encodedPoint is a data point whose fields have been located.
type encodedPoint struct {
	message    []byte
	layout     *pointLayout
	attributes conversioncache.Set
	present    fieldSet
	// regular is false if the point has an unknown field or wire type, repeats a single field, or is too large.
	regular bool
	// fields holds the value of each number, and the two offsets of each length-delimited field.
	fields [fieldNumbers]uint64
}

// read fills the empty p from a message. It returns false if the message is malformed.
func (p *encodedPoint) read(message []byte, l *pointLayout) bool {
	p.message, p.layout, p.regular = message, l, len(message) <= maxCachedPointBytes
	fields := fieldReader{message: message}
	for fields.next() {
		number := fields.number
		switch {
		case !l.byWireType[fields.wireType].has(number):
			p.regular = false
			continue
		case number == l.attributes:
			p.attributes.Add(fields.value())
		case fields.wireType == protowire.BytesType:
			p.fields[number] = uint64(fields.from)<<32 | uint64(fields.to)
		default:
			p.fields[number] = fields.bits
		}
		p.regular = p.regular && !(p.present &^ l.repeated).has(number)
		p.present |= 1 << number
	}
	return !fields.failed
}

func (p *encodedPoint) start() pcommon.Timestamp { return pcommon.Timestamp(p.fields[startField]) }

func (p *encodedPoint) end() pcommon.Timestamp { return pcommon.Timestamp(p.fields[timeField]) }

func (p *encodedPoint) float(number protowire.Number) float64 {
	return math.Float64frombits(p.fields[number])
}

func (p *encodedPoint) bytes(number protowire.Number) []byte {
	return p.message[p.fields[number]>>32 : uint32(p.fields[number])]
}

// isStale reports whether the point marks the end of its stream.
func (p *encodedPoint) isStale() bool {
	return pmetric.DataPointFlags(p.fields[p.layout.flags]).NoRecordedValue()
}

// decodeSint32 returns the value of a field of type sint32.
func decodeSint32(bits uint64) int32 { return int32(protowire.DecodeZigZag(bits)) }
