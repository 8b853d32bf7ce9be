package otlp

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"fmt"

	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/duramendb/duramen/distributor/ingest/protocost"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// maxJSONDepth allows as many messages as protobuf does. A JSON list adds a level to each message.
const maxJSONDepth = 2 * protocost.MaxDepth

// jsonToProtobuf converts an export request from JSON to protobuf, and charges the memory to r.
//
// The JSON decoder of pdata is not used, because no scan can predict its memory. After a value of the
// wrong type, it continues at the next byte, even inside a string.
func jsonToProtobuf(body []byte, r *remotewrite.Request) ([]byte, error) {
	cost, err := estimateJSON(body)
	if err != nil {
		return nil, undecodable(err)
	}
	if err := r.Charge(cost); err != nil {
		return nil, err
	}

	var request metricspb.MetricsData // This message has the same fields as an export request.
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(body, &request); err != nil {
		return nil, undecodable(err)
	}
	timestamps := 0 // of the decoded points and exemplars
	for _, resource := range request.GetResourceMetrics() {
		for _, scope := range resource.GetScopeMetrics() {
			for _, m := range scope.GetMetrics() {
				err = cmp.Or(err, decodeIDs(m.GetGauge().GetDataPoints()), decodeIDs(m.GetSum().GetDataPoints()),
					decodeIDs(m.GetHistogram().GetDataPoints()), decodeIDs(m.GetExponentialHistogram().GetDataPoints()))
				timestamps += countTimestamps(m.GetGauge().GetDataPoints()) +
					countTimestamps(m.GetSum().GetDataPoints()) + countTimestamps(m.GetHistogram().GetDataPoints()) +
					countTimestamps(m.GetExponentialHistogram().GetDataPoints()) + len(m.GetSummary().GetDataPoints())
			}
		}
	}
	if err != nil {
		return nil, undecodable(err)
	}

	// The specification requires that unknown fields are ignored, even if they contain data.
	if ignored := countKeys(body, `"timeUnixNano"`) + countKeys(body, `"time_unix_nano"`) - timestamps; ignored > 0 {
		r.Warn(warningUnknownFields, func() string {
			return fmt.Sprintf("%d data points or exemplars are in unknown fields; check the spelling of fields "+
				"such as scopeMetrics and dataPoints", ignored)
		})
	}
	return proto.Marshal(&request)
}

// exemplarHolder is a data point of any type except a summary.
type exemplarHolder interface{ GetExemplars() []*metricspb.Exemplar }

// countTimestamps returns the number of points and of their exemplars with a timestamp. A point without
// a timestamp is reported as rejected.
func countTimestamps[P exemplarHolder](points []P) int {
	n := len(points)
	for _, p := range points {
		for _, e := range p.GetExemplars() {
			if e.GetTimeUnixNano() != 0 {
				n++
			}
		}
	}
	return n
}

// countKeys returns how often a quoted name is the key of an object in valid JSON.
func countKeys(body []byte, name string) (n int) {
	for rest := range bytes.SplitSeq(body, []byte(name)) {
		if bytes.HasPrefix(bytes.TrimLeft(rest, " \t\r\n"), []byte(":")) {
			n++
		}
	}
	return n
}

// decodeIDs corrects the trace and span IDs of the exemplars. OTLP encodes them in hexadecimal, but
// protojson has decoded that text as base64.
func decodeIDs[P exemplarHolder](points []P) (err error) {
	for _, p := range points {
		for _, e := range p.GetExemplars() {
			for _, id := range []*[]byte{&e.TraceId, &e.SpanId} {
				if *id, err = hex.DecodeString(base64.StdEncoding.EncodeToString(*id)); err != nil {
					return fmt.Errorf("trace or span ID of an exemplar: %w", err)
				}
			}
		}
	}
	return nil
}

// estimateJSON returns the memory of a decoded JSON request. The decoder stops at the first syntax
// error, so the estimate holds for invalid JSON too.
func estimateJSON(body []byte) (int, error) {
	cost, depth, inString := len(body), 0, false
	for i, lastComma := 0, 0; i < len(body); i++ {
		switch c := body[i]; {
		case i-lastComma > protocost.MaxFieldBytes: // An error of the decoder holds several copies of a value.
			return 0, errkind.New(errkind.Invalid, "a JSON value has more than %d bytes", protocost.MaxFieldBytes)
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
			lastComma = i
		}
	}
	return cost, protocost.CheckExpansion(len(body), cost)
}
