package hostileinput

import (
	"encoding/binary"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	protobufType = "application/x-protobuf"
	// GRPCType is the content type of requests that need HTTP/2.
	GRPCType = "application/grpc"
	// maxItems limits the shapes whose items differ, and are therefore slow to generate.
	maxItems = 1 << 19
)

func nowMillis() int { return int(time.Now().UnixMilli()) }

func label(name, value string) string { return message(1, message(1, name), message(2, value)) }

func metricName(name string) string { return label("__name__", name) }

func sample(millis int) string { return message(2, double(1, 1), integer(2, millis)) }

// histogram returns a native histogram with two buckets at the given distance.
func histogram(millis, distance int) string {
	span := func(offset int) string { return message(11, integer(1, 2*offset), integer(2, 1)) }
	return message(4, integer(1, 2), double(3, 2), integer(4, 16), span(0), span(distance), message(12, "\x02\x00"),
		integer(15, millis))
}

// wideHistogram returns a native histogram with 500 buckets. The buckets of different parts are disjoint.
func wideHistogram(millis, part int) string {
	const buckets = 500
	span := message(11, integer(1, 2*part*buckets), integer(2, buckets))
	return message(4, integer(1, buckets), double(3, 2), integer(4, 16), span,
		message(12, "\x02"+strings.Repeat("\x00", buckets-1)), integer(15, millis))
}

func series(name string, n, valueBytes, millis int) string {
	padding := strings.Repeat("a", valueBytes)
	return join(n, func(i int) string {
		return message(1, metricName(name), label("v", padding+strconv.Itoa(i)), sample(millis))
	})
}

func metadata(n int) string {
	help := message(4, strings.Repeat("<", 1024))
	return join(n, func(i int) string { return message(3, integer(1, 1), message(2, "m", strconv.Itoa(i)), help) })
}

func haClusters(n int) string {
	long := strings.Repeat("c", 500)
	return join(n, func(i int) string {
		return message(1, metricName("ha"), label("__replica__", long), label("cluster", long+strconv.Itoa(i)),
			sample(nowMillis()))
	})
}

func push(body string) Request {
	r := Request{Method: http.MethodPost, Path: "/api/v1/push", Header: http.Header{}}
	r.setBody(protobufType, "snappy", body)
	return r
}

// Write returns a request that writes the value 1 to n series. Their label "v" has more than valueBytes bytes.
func Write(name string, n, valueBytes int, at time.Time) Request {
	return push(series(name, n, valueBytes, int(at.UnixMilli())))
}

// StoredData returns the writes of the data that the queries and rules of this package read.
func StoredData() []Request {
	const maxDistance = 1<<29 - 1 // The distributor rejects a histogram with a higher bucket index.
	now := nowMillis()
	exemplars := join(500, func(i int) string {
		return message(3, label("id", strings.Repeat("<", 100)), integer(3, now-500+i))
	})
	return []Request{
		push(series("m", 1000, 0, now)),
		push(series("long", 1000, 4000, now)),
		push(message(1, metricName("h"), histogram(now, maxDistance)) +
			message(1, metricName("e"), sample(now), exemplars)),
		push(join(1000, func(i int) string {
			return message(1, metricName("names"), label(strings.Repeat("n", 1000)+strconv.Itoa(i), "<"), sample(now))
		})),
		push(join(200, func(i int) string {
			return message(1, metricName("b"), label("v", strconv.Itoa(i)), wideHistogram(now, i))
		})),
		push(message(1, metricName("dense"), join(5000, func(i int) string { return sample(now - 5000 + i) }))),
		push(metadata(2000)),
		push(haClusters(10)),
	}
}

func remoteWriteInputs() []Input {
	name, now := metricName("w"), nowMillis()
	timed := func(shapeName string, item func(millis, i int) string) shape {
		return grow(shapeName, maxItems, func(n int) string {
			end := nowMillis()
			return name + join(n, func(i int) string { return item(end-n+i, i) })
		}).in(1)
	}
	v1 := bodies("v1", protobufType, "snappy",
		grow("series", maxItems, func(n int) string { return series("w", n, 0, nowMillis()) }),
		grow("long-series", maxBody/4096, func(n int) string { return series("w", n, 4000, nowMillis()) }),
		grow("metadata", maxBody/1100, metadata),
		grow("ha-clusters", 20_000, haClusters),
		timed("samples", func(millis, _ int) string { return sample(millis) }),
		timed("reversed-samples", func(millis, i int) string { return sample(millis - 2*i) }),
		timed("histogram-layouts", histogram),
		repeat("empty-series", maxBody, "", message(1), "").malformed(),
		repeat("empty-metadata", maxBody, "", message(3), "").malformed(),
		repeat("empty-labels", maxBody, sample(now), message(1), "").in(1).malformed(),
		repeat("label-names", maxBody, "", message(1), "").in(1).within("", sample(now)).in(1).malformed(),
		repeat("unknown-fields", maxBody, name, integer(15, 0), "").in(1).malformed(),
		repeat("timestamps", maxBody, "", integer(2, 0), "").in(2).within(name, "").in(1).malformed(),
		repeat("histogram-fields", maxBody, name, message(4, strings.Repeat(integer(15, 0), 30_000)), "").
			in(1).malformed(),
		repeat("empty-samples", maxBody, name, message(2), "").in(1).malformed(),
		repeat("empty-exemplars", maxBody, name, message(3), "").in(1).malformed(),
		repeat("empty-histograms", maxBody, name, message(4), "").in(1).malformed(),
		repeat("spans", maxBody, integer(15, now), message(11), "").in(4).within(name, "").in(1),
		repeat("buckets", maxBody, "", "\x00", "").in(12, 4).within(name, "").in(1).malformed(),
		nest("groups", maxBody, "\x7b", "", "\x7c").malformed(),
	)

	symbols := message(4) + message(4, "__name__") + message(4, "w") + message(4, strings.Repeat("a", 4000))
	references := message(1, "\x01\x02\x02\x03")
	v2 := bodies("v2", protobufType+";proto=io.prometheus.write.v2.Request", "snappy",
		repeat("symbols", maxBody, symbols, message(4), ""),
		repeat("shared-value", maxBody, symbols, message(5, references, sample(now)), ""),
		repeat("shared-help", maxBody, symbols, message(5, references, sample(now), message(5, integer(3, 3))), ""),
		repeat("references", maxBody, "\x01\x02", "\x02\x03", "").in(1).within("", sample(now)).in(5).
			within(symbols, ""),
		repeat("empty-references", maxBody, references+sample(now), message(1), "").in(5).within(symbols, ""),
		repeat("exemplar-references", maxBody, "", "\x02\x03", "").in(1, 4).within(references+sample(now), "").in(5).
			within(symbols, "").malformed(),
		repeat("exemplars", maxBody, references+sample(now), message(4, references), "").in(5).
			within(symbols, "").malformed(),
	)
	return slices.Concat(v1, v2, bombs(protobufType))
}

func otlpShapes() []shape {
	at := fixed(3, uint64(time.Now().UnixNano()))
	point, name := at+double(4, 1), message(1, "w")
	attribute := func(field int, key, value string) string {
		return message(field, message(1, key), message(2, message(1, value)))
	}
	metric := func(s shape) shape { return s.within(name, "").in(2, 2, 1) }
	value := func(s shape) shape {
		return metric(s.in(2).within(message(1, "k"), "").in(7).within(point, "").in(1, 5))
	}
	cumulative, long := integer(2, 2), strings.Repeat("a", 4000)
	points := grow("points", maxItems, func(n int) string {
		return join(n, func(i int) string { return message(1, point, attribute(7, "k", strconv.Itoa(i))) })
	})
	return []shape{
		metric(points.in(5)),
		repeat("empty-resources", maxBody, "", message(1), ""),
		repeat("empty-metrics", maxBody, "", message(2), "").in(2, 1).malformed(),
		metric(repeat("empty-points", maxBody, "", message(1), "").in(5)).malformed(),
		metric(grow("attributes", maxItems, func(n int) string {
			return point + join(n, func(i int) string { return attribute(7, "k"+strconv.Itoa(i), "v") })
		}).in(1, 5)),
		metric(repeat("colliding-attributes", maxBody, point, attribute(7, "a.b", "v")+attribute(7, "a_b", "v"), "").
			in(1, 5)),
		value(grow("nested-arrays", maxItems, func(n int) string { return nestedMessages(n, 1, 5) })),
		value(repeat("wide-array", maxBody, "", message(1), "").in(5)),
		repeat("shared-resource", maxBody, "", message(1, point), "").in(5).within(name, "").in(2, 2).
			within(message(1, attribute(1, "service.name", long)), "").in(1),
		metric(grow("explicit-buckets", maxItems, func(n int) string {
			bounds := join(n, func(i int) string { return double(1, float64(i))[1:] })
			return at + attribute(9, "k", long) + message(6, strings.Repeat("\x00", 8*n+8)) + message(7, bounds)
		}).in(1).within(cumulative, "").in(9)),
		metric(repeat("exponential-buckets", maxBody, "", "\x01", "").in(2, 8).within(at+fixed(4, 1), "").in(1).
			within(cumulative, "").in(10)),
		metric(repeat("quantiles", maxBody, at+attribute(7, "k", long), message(6), "").in(1, 11)),
	}
}

func otlpInputs() []Input {
	const attribute, end = `{"resourceMetrics":[{"resource":{"attributes":[{"key":"k","value":`, `}]}}]}`
	return slices.Concat(
		bodies("protobuf", protobufType, "gzip", otlpShapes()...),
		bodies("json", "application/json", "zstd",
			repeat("resources", maxBody, `{"resourceMetrics":[`, "{},", "{}]}"),
			repeat("points", maxBody, `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"w","histogram":`+
				`{"dataPoints":[`, "{},", "{}]}}]}]}]}").malformed(),
			nest("nested-arrays", maxBody, `{"arrayValue":{"values":[`, "{}", "]}}").within(attribute, end),
			nest("unknown-field", maxBody, "[", "", "]").within(`{"a":`, "}"),
			repeat("escapes", maxBody, attribute+`{"stringValue":"`, `\u0001`, `"}`+end),
		),
		bombs(protobufType))
}

// grpcInputs has only some of the OTLP shapes, because gRPC and HTTP share the decoder.
func grpcInputs() []Input {
	return storing(place("grpc", func(r *Request, text string) {
		r.Header.Set("Content-Type", GRPCType)
		r.Header.Set("Grpc-Encoding", "gzip")
		body := compress("gzip", text)
		r.Body = append(binary.BigEndian.AppendUint32([]byte{1}, uint32(len(body))), body...)
	}, otlpShapes()[:4]...))
}

func expositionInputs() []Input {
	const delimited = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"
	family := func(metricType int, s shape) shape {
		return grow(s.name, s.limit, func(n int) string {
			return message(1, message(1, "w"), integer(3, metricType), s.text(n))[1:]
		})
	}
	long := strings.Repeat("a", 4000)
	return slices.Concat(
		bodies("text", "text/plain", "gzip",
			widen("series", maxForm, "", "w§ 1\n", ""),
			widen("long-series", maxBody, "", `w{a="§`+long+"\"} 1\n", ""),
			repeat("duplicates", maxBody, "", "w 1\n", ""),
			repeat("comments", maxBody, "", "#\n", "w 1\n"),
			widen("labels", maxForm, "w{", `a§="b",`, "} 1\n"),
			widen("help", maxBody, "", "# HELP w§ "+long+"\nw§ 1\n", ""),
			repeat("escapes", maxBody, `w{a="`, `\n`, "\"} 1\n"),
		),
		bodies("openmetrics", "application/openmetrics-text", "zstd",
			widen("counters", maxForm, "# TYPE w counter\n", "w_total{a=\"§\"} 1 # {a=\"b\"} 1\n", "# EOF\n"),
		),
		bodies("protobuf", delimited, "gzip",
			family(1, repeat("metrics", maxBody, "", message(4, message(2)), "")),
			family(4, repeat("buckets", maxBody, "", message(3), "").in(7).within(label("a", long), "").in(4)),
			family(2, repeat("quantiles", maxBody, "", message(3), "").in(4).within(label("a", long), "").in(4)),
		),
		bombs("text/plain"))
}

// timestampedInputs returns the text bodies with timestamps, which the Pushgateway API rejects.
func timestampedInputs() []Input {
	return bodies("text", "text/plain", "gzip",
		grow("repeated-lines", maxBody/18, func(n int) string {
			return strings.Repeat("w 1 "+strconv.Itoa(nowMillis())+"\n", n)
		}),
		grow("timestamps", maxBody/18, func(n int) string {
			first := nowMillis() - n
			return join(n, func(i int) string { return "times 1 " + strconv.Itoa(first+i) + "\n" })
		}),
	)
}

// sharedLabels returns an input whose URL adds n long labels to each of many series.
func sharedLabels(add func(r *Request, name, value string)) Input {
	return Input{Name: "shared-labels", Max: 200, Stores: true, apply: func(r *Request, n int) {
		for i := range n {
			add(r, fmt.Sprint("l", i), strings.Repeat("a", 500))
		}
		r.setBody("text/plain", "gzip", numbered("w§ 1\n", 500*n))
	}}
}

func influxInputs() []Input {
	// Each field becomes a series that has all tags of the line.
	wide := func(name string, tags, maxFields int) shape {
		return grow(name, maxFields, func(n int) string {
			return "w" + numbered(",t§"+strings.Repeat("x", 1000)+"="+strings.Repeat("y", 4000), tags) + " f=1" +
				numbered(fmt.Sprintf(",f%d_§=1", nowMillis()), n)
		})
	}
	return append(bodies("lines", "text/plain", "gzip",
		widen("series", maxForm, "", "w,a=§ f=1\n", ""),
		repeat("duplicates", maxBody, "", "w f=1\n", ""),
		repeat("errors", maxBody, "", "w\n", "").malformed(),
		widen("tags", maxForm, "w", ",a§=b", " f=1"),
		wide("largest-series", 6, maxItems),
		wide("wide-series", 98, 4096).malformed(),
		repeat("escapes", maxBody, "w,a=", `\,`, " f=1"),
	), bombs("text/plain")...)
}
