package otlp

import (
	"sync"

	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// jsonMessage describes the JSON form of a protobuf message.
type jsonMessage struct{ fields []jsonField }

// jsonField describes one field of a jsonMessage.
type jsonField struct {
	jsonName, protoName string
	number              protowire.Number
	kind                protoreflect.Kind
	wireType            protowire.Type // of one value
	isList              bool
	// isID is true for the IDs of traces and spans. OTLP encodes them in hexadecimal, and other bytes in base64.
	isID bool
	// bit identifies the field in its message. oneof identifies its group of alternatives, or is 0.
	bit, oneof uint64

	message *jsonMessage                      // if kind is MessageKind
	enum    protoreflect.EnumValueDescriptors // if kind is EnumKind
}

// jsonRequest describes an export request. MetricsData has the same fields.
var jsonRequest = sync.OnceValue(func() *jsonMessage {
	return describeMessage(new(metricspb.MetricsData).ProtoReflect().Descriptor(), map[string]*jsonMessage{})
})

// describeMessage describes a message and its nested messages. known holds the results by their full names.
func describeMessage(descriptor protoreflect.MessageDescriptor, known map[string]*jsonMessage) *jsonMessage {
	name := string(descriptor.FullName())
	if m := known[name]; m != nil {
		return m
	}
	m := &jsonMessage{}
	known[name] = m

	for i := range descriptor.Fields().Len() {
		d := descriptor.Fields().Get(i)
		f := jsonField{
			jsonName: d.JSONName(), protoName: string(d.Name()), number: d.Number(), kind: d.Kind(),
			wireType: wireTypeOf(d.Kind()), isList: d.IsList(), isID: d.Name() == "trace_id" || d.Name() == "span_id",
			bit: 1 << i,
		}
		if oneof := d.ContainingOneof(); oneof != nil {
			f.oneof = 1 << oneof.Index()
		}
		if d.Message() != nil {
			f.message = describeMessage(d.Message(), known)
		}
		if d.Enum() != nil {
			f.enum = d.Enum().Values()
		}
		m.fields = append(m.fields, f)
	}
	return m
}

// wireTypeOf returns the wire type of the kinds that OTLP uses for metrics.
func wireTypeOf(kind protoreflect.Kind) protowire.Type {
	switch kind {
	case protoreflect.MessageKind, protoreflect.StringKind, protoreflect.BytesKind:
		return protowire.BytesType
	case protoreflect.DoubleKind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		return protowire.Fixed64Type
	default:
		return protowire.VarintType
	}
}

// field returns the field with the given name in either spelling, or nil.
func (m *jsonMessage) field(name []byte) *jsonField {
	for i := range m.fields {
		if f := &m.fields[i]; f.jsonName == string(name) || f.protoName == string(name) {
			return f
		}
	}
	return nil
}
