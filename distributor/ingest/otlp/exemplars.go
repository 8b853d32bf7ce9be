package otlp

import (
	"bytes"
	"encoding/hex"
	"math"
	"strconv"
	"unicode/utf8"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"google.golang.org/protobuf/encoding/protowire"
)

// These are the field numbers of an exemplar, an attribute and its value.
const (
	exemplarTimeField       = 2
	exemplarDoubleField     = 3
	spanIDField             = 4
	traceIDField            = 5
	exemplarIntField        = 6
	exemplarAttributesField = 7

	keyField   = 1
	valueField = 2

	stringValueField = 1
	boolValueField   = 2
	intValueField    = 3
)

// exemplarReader converts the exemplars of cached points like Prometheus' converter.
type exemplarReader struct {
	// These buffers hold parts of the current exemplar.
	builder    labels.ScratchBuilder
	attributes []labels.Label
}

// read returns the exemplars of p. It returns false if the point must pass through the converter.
func (r *exemplarReader) read(p *encodedPoint) (list []exemplar.Exemplar, ok bool) {
	if !p.present.has(p.layout.exemplars) {
		return nil, true
	}
	for fields := (fieldReader{message: p.message}); fields.next(); {
		if fields.number == p.layout.exemplars {
			e, ok := r.readExemplar(fields.value())
			if !ok {
				return nil, false
			}
			list = append(list, e)
		}
	}
	return list, true
}

func (r *exemplarReader) readExemplar(message []byte) (e exemplar.Exemplar, ok bool) {
	var (
		traceID, spanID []byte
		hasValue        bool
	)
	r.attributes = emptied(r.attributes)
	fields := fieldReader{message: message}
	for fields.next() {
		switch {
		case fields.is(exemplarTimeField, protowire.Fixed64Type):
			e.Ts = pcommon.Timestamp(fields.bits).AsTime().UnixMilli()
			e.HasTs = e.Ts != 0
		case fields.is(exemplarDoubleField, protowire.Fixed64Type):
			e.Value, hasValue = math.Float64frombits(fields.bits), true
		case fields.is(exemplarIntField, protowire.Fixed64Type):
			e.Value, hasValue = float64(int64(fields.bits)), true
		case fields.is(traceIDField, protowire.BytesType) && isID(fields.value(), len(pcommon.TraceID{})):
			traceID = fields.value()
		case fields.is(spanIDField, protowire.BytesType) && isID(fields.value(), len(pcommon.SpanID{})):
			spanID = fields.value()
		case fields.is(exemplarAttributesField, protowire.BytesType) && r.readAttribute(fields.value()):
		default:
			return e, false
		}
	}

	r.builder.Reset()
	runes := r.addID("trace_id", traceID) + r.addID("span_id", spanID)
	for _, l := range r.attributes {
		runes += utf8.RuneCountInString(l.Name) + utf8.RuneCountInString(l.Value)
	}
	if runes <= exemplar.ExemplarMaxLabelSetLength {
		for _, l := range r.attributes {
			r.builder.Add(l.Name, l.Value)
		}
	}
	r.builder.Sort()
	e.Labels = r.builder.Labels()
	return e, hasValue && !fields.failed
}

func isID(id []byte, size int) bool { return len(id) == 0 || len(id) == size }

// addID adds the label for an ID, unless the ID is zero. It returns the number of characters of the label.
func (r *exemplarReader) addID(name string, id []byte) int {
	if bytes.Count(id, []byte{0}) == len(id) {
		return 0
	}
	r.builder.Add(name, hex.EncodeToString(id))
	return len(name) + hex.EncodedLen(len(id))
}

// readAttribute appends an attribute to r.attributes. It returns false unless the attribute has one value, which
// is a string, a boolean or an integer.
func (r *exemplarReader) readAttribute(message []byte) bool {
	var (
		l        labels.Label
		hasValue bool
	)
	fields := fieldReader{message: message}
	for fields.next() {
		switch {
		case fields.is(keyField, protowire.BytesType):
			l.Name = string(fields.value())
		case fields.is(valueField, protowire.BytesType) && !hasValue:
			if l.Value, hasValue = valueText(fields.value()); !hasValue {
				return false
			}
		default:
			return false
		}
	}
	r.attributes = append(r.attributes, l)
	return hasValue && !fields.failed
}

// valueText returns the text of a value that is a string, a boolean or an integer.
func valueText(message []byte) (text string, ok bool) {
	switch fields := (fieldReader{message: message}); {
	case !fields.next() || fields.to < len(message):
	case fields.is(stringValueField, protowire.BytesType):
		return string(fields.value()), true
	case fields.is(boolValueField, protowire.VarintType):
		return strconv.FormatBool(fields.bits != 0), true
	case fields.is(intValueField, protowire.VarintType):
		return strconv.FormatInt(int64(fields.bits), 10), true
	}
	return "", false
}
