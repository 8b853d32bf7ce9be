package exposition

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/requesttest"
)

const (
	formType     = "application/x-www-form-urlencoded"
	openMetrics  = "application/openmetrics-text; version=1.0.0"
	protobufType = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
)

// convert converts an import request that arrives at the time 9000.
func convert(query, contentType string, body []byte) (*requesttest.Request, error) {
	req := httptest.NewRequest(http.MethodPost, "/?"+query, nil)
	req.Header.Set("Content-Type", contentType)
	r := requesttest.New(64 << 20)
	in := distributor.Input{Body: body, Now: time.UnixMilli(9000), MaxTime: 10_000}
	return r, convertImport(req, in, &r.Request)
}

// histogramFamily returns a histogram with both classic and native buckets, as delimited protobuf.
func histogramFamily(t testing.TB) []byte {
	reg := prometheus.NewRegistry()
	h := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "h", Help: "H.", Buckets: []float64{1}, NativeHistogramBucketFactor: 2,
	})
	reg.MustRegister(h)
	h.Observe(2)
	families, err := reg.Gather()
	require.NoError(t, err)

	var b bytes.Buffer
	require.NoError(t, expfmt.NewEncoder(&b, expfmt.NewFormat(expfmt.TypeProtoDelim)).Encode(families[0]))
	return b.Bytes()
}

func TestImport(t *testing.T) {
	for name, c := range map[string]struct {
		query, contentType, body string
		want                     []string
	}{
		"form without a final newline": {"", formType, `temperature{room="kitchen"} 21.5`, []string{
			`{__name__="temperature", room="kitchen"} 21.5 @9000`,
		}},
		"parameter timestamp": {"timestamp=7", "", "a 1\nb 2 5", []string{
			`{__name__="a"} 1 @7`, `{__name__="b"} 2 @5`,
		}},
		"Windows": {"", "", "\uFEFF# TYPE a gauge\r\n# HELP a A.\r\n\r\na 1 5\r\na 2\r", []string{
			`{__name__="a"} 1 @5`, `{__name__="a"} 2 @9000`, `metadata a type=2 help="A." unit=""`,
		}},
		"OpenMetrics from Windows": {"", openMetrics, "\uFEFFa 1\r\n# EOF\r\n", []string{`{__name__="a"} 1 @9000`}},
		"declarations first": {"", "", "#TYPE \"A b\"  GAUGE \n# TYPE c counter\n{\"A b\"} 1", []string{
			`{__name__="A b"} 1 @9000`, `metadata A b type=2 help="" unit=""`,
		}},
		"empty body": {"", "", "", nil},
		"indented lines": {"", "", "  a 1\n\tb{c=\" d\"} 2\n ", []string{
			`{__name__="a"} 1 @9000`, `{__name__="b", c=" d"} 2 @9000`,
		}},
		"timestamps and extra labels": {"extra_label=a=b=c&extra_label=job=j", "", "x{job=\"old\"} 1 5\n", []string{
			`{__name__="x", a="b=c", job="j"} 1 @5`,
		}},
		"quotes in comments and values": {"", "", "# 3\" disks\n{\"a.b\",v=\"\\\"\\\\\"} 1", []string{
			`{__name__="a.b", v="\"\\"} 1 @9000`,
		}},
		"metadata": {
			"", "", "# TYPE u gauge\n# TYPE h histogram\n# HELP h H.\nh_bucket{le=\"1\"} 2\nh_sum 3\n",
			[]string{
				`{__name__="h_bucket", le="1.0"} 2 @9000`, `{__name__="h_sum"} 3 @9000`,
				`metadata h type=3 help="H." unit=""`,
			},
		},
		"OpenMetrics": {"", openMetrics, "# TYPE c counter\nc_total 1 5 # {id=\"x\"} 2\n# EOF\n", []string{
			`{__name__="c_total"} 1 @5000`, `exemplar {id="x"} 2 @5000`, `metadata c type=1 help="" unit=""`,
		}},
		"protobuf": {"", protobufType, "\x00" + string(histogramFamily(t)), []string{
			`{__name__="h"} {count:1, sum:2, (1,2]:1} @9000`, `{__name__="h_count"} 1 @9000`,
			`{__name__="h_sum"} 2 @9000`, `{__name__="h_bucket", le="1.0"} 0 @9000`,
			`{__name__="h_bucket", le="+Inf"} 1 @9000`, `metadata h type=3 help="H." unit=""`,
		}},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := convert(c.query, c.contentType, []byte(c.body))
			require.NoError(t, err)
			require.Equal(t, c.want, r.Lines(t))
		})
	}
}

func TestParseReportsFamilies(t *testing.T) {
	body := "# TYPE s summary\ns_sum 1\ns{quantile=\"1\"} 1\ns_max 1\n# TYPE g gauge\ng_count 1\n"
	var families []string
	require.NoError(t, Parse([]byte(body), "", &requesttest.New(1<<20).Request, func(s *Sample) error {
		families = append(families, s.Family)
		return nil
	}))
	require.Equal(t, []string{"s", "s", "s_max", "g_count"}, families)
}

func TestImportRejectsMalformedInput(t *testing.T) {
	for want, c := range map[string]struct{ query, contentType, body string }{
		"parse request body":          {"", "", "a 1\nb one\n"},
		"line 2 contains a NUL byte":  {"", "", "a 1\n\x00b 2\n"},
		"line 1 has a quote":          {"", "", "a{b=\"\n\"} 1\n"},
		"use --data-binary":           {"", "", "# HELP a A.# TYPE a gaugea 1"},
		"one comment":                 {"", "", "# written by a scripta 1"},
		"# EOF":                       {"", openMetrics, "a 1\n"},
		"read delimited protobuf":     {"", protobufType, "\x05ab"},
		"must be a Unix time":         {"timestamp=1.5", "", "a 1"},
		"the same labels":             {"extra_label=k=v", "", "a{k=\"1\"} 1\na 1"},
		"must have the form":          {"extra_label=a", "", "a 1"},
		"parse URL parameters":        {"extra_label=a=b;c", "", "a 1"},
		"extra_label is set more tha": {strings.Repeat("extra_label=a=b&", 65), "", "a 1"},
	} {
		_, err := convert(c.query, c.contentType, []byte(c.body))
		require.ErrorContains(t, err, want)
		require.Equal(t, errkind.Invalid, errkind.Of(err), want)
	}
}

// TestHostileBodies covers input that makes Prometheus' parsers panic, overflow the stack or allocate
// without a limit.
func TestHostileBodies(t *testing.T) {
	field := func(number protowire.Number, value []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
	}
	histogram := func(name string, metric []byte) []byte {
		return protowire.AppendBytes(nil, append(append(field(1, []byte(name)), 3<<3, 4), field(4, metric)...))
	}
	native := func(length uint64, deltas []byte) []byte {
		span := protowire.AppendVarint([]byte{2 << 3}, length)
		return field(7, append(field(12, span), field(13, deltas)...))
	}
	long := strings.Repeat("x", 1<<20-100)

	// This list ends inside a varint. Prometheus' decoder takes the next tag as the rest of the varint,
	// and the length 1<<16 as the tag of a number. It then reads the unknown field as empty buckets.
	hiddenBuckets := append(field(13, []byte{0x80}),
		field(20, append([]byte{0x80, 0}, bytes.Repeat(field(3, nil), 1<<15-1)...))...)

	for name, c := range map[string]struct {
		contentType string
		body        []byte
	}{
		"label value of 16 MiB":       {"", fmt.Appendf(nil, "a{b=%q} 1", strings.Repeat("x", 16<<20))},
		"series on many lines":        {"", []byte("a{" + strings.Repeat("b=\"\n\",", 1<<20) + "} 1")},
		"short lines":                 {"", bytes.Repeat([]byte("a 1\n"), 1<<20)},
		"empty families":              {protobufType, make([]byte, 30<<20)},
		"empty buckets":               {protobufType, histogram("h", field(7, bytes.Repeat(field(3, nil), 1<<20)))},
		"protobuf label of 16 MiB":    {protobufType, histogram("h", field(1, field(2, make([]byte, 16<<20))))},
		"buckets in an unknown field": {protobufType, histogram("h", field(7, hiddenBuckets))},
		"every other bucket is empty": {
			protobufType, histogram("h", native(1<<17, bytes.Repeat([]byte{2, 1}, 1<<16))),
		},
		"long name of many buckets": {
			protobufType,
			histogram(long, field(7, bytes.Repeat(field(3, []byte("\x11abcdefgh")), 1000))),
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := convert("", c.contentType, c.body)
			require.Contains(t, []errkind.Kind{errkind.Invalid, errkind.TooLarge}, errkind.Of(err), "%v", err)
			require.LessOrEqual(t, len(r.Buf), r.Charged)
		})
	}
}

func FuzzImport(f *testing.F) {
	f.Add(uint8(0), []byte("# TYPE h histogram\n# HELP h H.\nh_bucket{le=\"1\"} 2 3\n{\"a.b\"} NaN"))
	f.Add(uint8(1), []byte("# TYPE c counter\n# UNIT c c\nc_total 1 5 # {id=\"x\"} 2 3\n# EOF\n"))
	f.Add(uint8(2), histogramFamily(f))
	f.Fuzz(func(t *testing.T, format uint8, body []byte) {
		r, err := convert("extra_label=a=b", []string{"", openMetrics, protobufType}[format%3], body)
		if err != nil {
			require.Contains(t, []errkind.Kind{errkind.Invalid, errkind.TooLarge}, errkind.Of(err), "%v", err)
			return
		}
		require.Len(t, r.Labels, len(r.Batch.Floats)+len(r.Batch.Histograms))
	})
}
