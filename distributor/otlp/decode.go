package otlp

import (
	"encoding/json"

	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"

	"github.com/duramendb/duramen/distributor/protocost"
	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// messageBytes is the memory of a decoded resource, scope, metric, data point or exemplar, with room
	// for the list that holds it to grow. smallBytes is the same for an attribute, a value or a quantile.
	messageBytes = 256
	smallBytes   = 64
	// maxJSONDepth allows as many messages as protobuf does. A JSON list adds a level to each message.
	maxJSONDepth = 2 * protocost.MaxDepth
)

// requestType describes ExportMetricsServiceRequest. The field numbers come from
// https://github.com/open-telemetry/opentelemetry-proto.
var requestType = func() *protocost.Type {
	type fields = []*protocost.Type
	message := func(f fields) *protocost.Type { return &protocost.Type{Bytes: messageBytes, Fields: f} }
	small := func(f fields) *protocost.Type { return &protocost.Type{Bytes: smallBytes, Fields: f} }

	value := small(nil)
	attribute := small(fields{2: value})
	value.Fields = fields{5: small(fields{1: value}), 6: small(fields{1: attribute})}

	exemplar := message(fields{7: attribute})
	buckets := small(fields{2: {Varints: true}})
	numbers := small(fields{1: message(fields{5: exemplar, 7: attribute})})
	histograms := small(fields{1: message(fields{8: exemplar, 9: attribute})})
	exponentialHistograms := small(fields{1: message(fields{1: attribute, 8: buckets, 9: buckets, 11: exemplar})})
	summaries := small(fields{1: message(fields{6: small(nil), 7: attribute})})
	metric := message(fields{
		5: numbers, 7: numbers, 9: histograms, 10: exponentialHistograms, 11: summaries, 12: attribute,
	})

	scopeMetrics := message(fields{1: small(fields{3: attribute}), 2: metric})
	resource := small(fields{1: attribute, 3: message(nil)})
	// Field 1000 was removed from the protocol, but pdata still decodes it.
	return small(fields{1: message(fields{1: resource, 2: scopeMetrics, 1000: scopeMetrics})})
}()

// decode decodes an export request. It first checks the nesting and charges the memory to r, because
// pdata limits neither.
func decode(body []byte, isJSON bool, r *remotewrite.Request) (pmetric.Metrics, error) {
	var (
		request   = pmetricotlp.NewExportRequest()
		unmarshal = request.UnmarshalProto
		cost      int
		err       error
	)
	if isJSON {
		unmarshal = request.UnmarshalJSON
		cost, err = estimateJSON(body)
	} else {
		cost, err = protocost.Estimate(body, requestType)
	}
	if err == nil {
		if err := r.Charge(cost); err != nil {
			return pmetric.Metrics{}, err
		}
		err = unmarshal(body)
	}
	if err != nil {
		return pmetric.Metrics{}, errkind.New(errkind.Invalid, "decode OTLP request: %.500s", err.Error())
	}
	return request.Metrics(), nil
}

// estimateJSON is like protocost.Estimate, for the JSON encoding.
func estimateJSON(body []byte) (int, error) {
	// The decoder of pdata is lenient. On invalid JSON, it could disagree with the loop below about
	// where a string ends.
	if !json.Valid(body) {
		return 0, errkind.New(errkind.Invalid, "invalid JSON, or JSON that is nested too deeply")
	}

	cost, depth, inString := len(body), 0, false
	for i := 0; i < len(body); i++ {
		switch c := body[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '{' || c == '[':
			cost += messageBytes / 2
			if depth++; depth > maxJSONDepth {
				return 0, errkind.New(errkind.Invalid, "JSON values are nested more than %d levels deep", maxJSONDepth)
			}
		case c == '}' || c == ']':
			depth--
		case c == ',':
			cost += smallBytes / 2
		}
	}
	return cost, protocost.CheckExpansion(len(body), cost)
}
