package otlp

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/requesttest"
	"github.com/duramendb/duramen/test/testseed"
)

func transcodeBody(body []byte) ([]byte, *requesttest.Request, error) {
	r := requesttest.New(64 << 20)
	t := newTranscoder(&r.Request)
	defer t.release()
	out, err := t.transcode(body)
	return slices.Clone(out), r, err
}

// decodeByReflection decodes a request with protojson, which reads the hexadecimal IDs as base64.
func decodeByReflection(body []byte) (*metricspb.MetricsData, error) {
	var request metricspb.MetricsData
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(body, &request); err != nil {
		return nil, err
	}
	return &request, protorange.Range(request.ProtoReflect(), func(path protopath.Values) (err error) {
		m, ok := path.Index(-1).Value.Interface().(interface{ Interface() proto.Message })
		if !ok {
			return nil
		}
		if e, ok := m.Interface().(*metricspb.Exemplar); ok {
			if e.TraceId, err = hex.DecodeString(base64.StdEncoding.EncodeToString(e.GetTraceId())); err == nil {
				e.SpanId, err = hex.DecodeString(base64.StdEncoding.EncodeToString(e.GetSpanId()))
			}
		}
		return err
	})
}

// compareWithProtojson requires equal messages if both decoders accept the body. It returns their errors.
func compareWithProtojson(t *testing.T, body []byte) (wantErr, err error) {
	t.Helper()
	want, wantErr := decodeByReflection(body)
	encoded, _, err := transcodeBody(body)
	if err != nil {
		require.Equal(t, errkind.Invalid, errkind.Of(err), "%v", err)
		return wantErr, err
	}

	var got metricspb.MetricsData
	require.True(t, json.Valid(body))
	require.NoError(t, proto.Unmarshal(encoded, &got))
	if wantErr == nil && !proto.Equal(want, &got) {
		require.Fail(t, "the messages differ", "%s\nwant %v\ngot  %v", body, want, &got)
	}
	return wantErr, nil
}

func requireSameAsProtojson(t *testing.T, body []byte) {
	t.Helper()
	wantErr, err := compareWithProtojson(t, body)
	require.Equal(t, wantErr == nil, err == nil, "%s\nwant %v\ngot  %v", body, wantErr, err)
}

func TestTranscoderEqualsProtojson(t *testing.T) {
	for seed := range testseed.Each(t, 100) {
		g := generator{rand.New(rand.NewPCG(seed, 0))}
		requireSameAsProtojson(t, otlptest.Encode(t, g.request(), true))
		if seed%10 == 0 {
			requireSameAsProtojson(t, otlptest.Encode(t, otlptest.Random(g.Rand, 0, now), true))
		}
	}
}

// jsonSlots has a place for a value of each kind of field.
var jsonSlots = func() (slots []string) {
	for _, metric := range []string{
		`%s`, `{"name":%s}`, `{"future":%s}`, `{"gauge":%s,"sum":{}}`, `{"unit":%s,"unit":"s"}`,
		`{"sum":{"is_monotonic":%s}}`, `{"sum":{"aggregationTemporality":%s}}`, `{"sum":{"dataPoints":%s}}`,
		`{"sum":{"dataPoints":[{"asInt":%s}]}}`, `{"sum":{"dataPoints":[{"asDouble":%s}]}}`,
		`{"sum":{"dataPoints":[{"time\u0055nixNano":%s}]}}`, `{"sum":{"dataPoints":[{"flags":%s}]}}`,
		`{"histogram":{"dataPoints":[{"bucketCounts":%s}]}}`, `{"histogram":{"dataPoints":[{"sum":%s}]}}`,
		`{"histogram":{"dataPoints":[{"explicitBounds":[1,%s]}]}}`,
		`{"exponentialHistogram":{"dataPoints":[{"scale":%s}]}}`,
		`{"exponentialHistogram":{"dataPoints":[{"positive":{"bucketCounts":[%s]}}]}}`,
		`{"metadata":[{"value":{"intValue":%s}}]}`, `{"metadata":[{"value":{"bytesValue":%s}}]}`,
	} {
		slots = append(slots, `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[`+metric+`]}]}]}`)
	}
	return append(slots, `%s`, `{} %s`, `{"resourceMetrics":[{"resource":{"entityRefs":[{"idKeys":[%s]}]}}]}`)
}()

func TestTranscoderAcceptsTheValuesOfProtojson(t *testing.T) {
	values := []string{
		``, `null`, `true`, `false`, `{}`, `[]`, `[1,"2"]`, `[[]]`, `[null]`, `{"a":1,"a":2}`, `[1,]`, `{`, `"`,
		`"\u00e9\n"`, `"\ud800"`, "\"\xff\"", `"\u0031"`, `"AGGREGATION_TEMPORALITY_DELTA"`, `"YQ=="`, `"YQ"`, `"-_-_"`,
	}
	for _, number := range []string{
		"0", "-0", "1", "-1", "01", "+1", " 1", "1 ", "1.", "1.0", "1.5", "15e-1", "-1.5E+3", "10e-1", "0.01e2", "0e99",
		"1e19", "1e20", "1e400", "1e-400", "1e99999999999", "0x1", "1_0", "2147483647", "2147483648", "-2147483649",
		"4294967296", "9223372036854775807", "9223372036854775808", "-9223372036854775808", "18446744073709551615",
		"18446744073709551616", "NaN", "nan", "Infinity", "-Infinity", "Inf", "true", "",
	} {
		values = append(values, number, `"`+number+`"`)
	}
	for _, slot := range jsonSlots {
		for _, value := range values {
			requireSameAsProtojson(t, fmt.Appendf(nil, slot, value))
		}
	}
}

func TestJSONErrorsHaveAPosition(t *testing.T) {
	_, _, err := transcodeBody([]byte("{\"resourceMetrics\":[\n{\"schemaUrl\":12}]}"))
	require.EqualError(t, err, "decode OTLP request: line 2, column 15: invalid value for string field schemaUrl: 12")

	_, _, err = transcodeBody([]byte("{\"resourceMetrics\": [\n{}, ]}"))
	require.ErrorContains(t, err, "decode OTLP request: line 2, column 3: invalid character ','")
}

func FuzzTranscode(f *testing.F) {
	for _, slot := range jsonSlots {
		f.Add(fmt.Appendf(nil, slot, `"10e-1"`))
	}
	f.Add(otlptest.Encode(f, generator{rand.New(rand.NewPCG(1, 0))}.request(), true))
	f.Fuzz(func(t *testing.T, body []byte) { _, _ = compareWithProtojson(t, body) })
}
