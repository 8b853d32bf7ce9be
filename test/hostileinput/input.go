// Package hostileinput generates HTTP requests that try to cost the server far more than the client.
// Routes returns the inputs of every route. An input grows with one number, by repetition, nesting,
// width or compression. Package test/e2e/isolation sends the requests and measures their cost.
package hostileinput

import (
	"bytes"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/golang/snappy"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// The largest sizes of the parts of a request, in bytes.
const (
	maxHeader = 1 << 20
	maxForm   = 8 << 20
	maxBody   = 96 << 20 // after decompression
)

// Request is an HTTP request without a host and a token.
type Request struct {
	Method, Path string
	Query        url.Values
	Header       http.Header
	Body         []byte
}

// Target returns the path and the query.
func (r Request) Target() string { return r.Path + "?" + r.Query.Encode() }

// Input is a family of requests that differ in size.
type Input struct {
	Name string
	// Max is the largest size. The smallest is 1.
	Max int
	// Growth is the factor between two sizes that are worth a test. 0 leaves the choice to the test.
	Growth int
	// Invalid is true if the server may reject even the smallest request. Otherwise such a rejection
	// shows that the generator is broken.
	Invalid bool
	// Stores is true if the request changes the state of its tenant.
	Stores bool
	// Evaluated is true for a rule group whose cost arises in its evaluation.
	Evaluated bool
	// Routed is true if the Alertmanager matches the stored state in the background, which no client can cancel.
	Routed bool

	apply func(r *Request, n int)
}

// shape is a family of texts or binary messages, with sizes from 1 to limit.
type shape struct {
	name    string
	limit   int
	invalid bool
	text    func(n int) string
}

func grow(name string, limit int, text func(n int) string) shape {
	return shape{name: name, limit: limit, text: text}
}

// repeat returns the shape that has n units between a prefix and a suffix, up to about maxBytes.
func repeat(name string, maxBytes int, prefix, unit, suffix string) shape {
	return grow(name, maxBytes/len(unit), func(n int) string { return prefix + strings.Repeat(unit, n) + suffix })
}

// widen is like repeat, but numbers the units.
func widen(name string, maxBytes int, prefix, unit, suffix string) shape {
	return grow(name, maxBytes/(len(unit)+6), func(n int) string { return prefix + numbered(unit, n) + suffix })
}

// nest returns the shape that encloses a core n times.
func nest(name string, maxBytes int, left, core, right string) shape {
	return grow(name, maxBytes/len(left+right), func(n int) string {
		return strings.Repeat(left, n) + core + strings.Repeat(right, n)
	})
}

func (s shape) within(prefix, suffix string) shape {
	inner := s.text
	s.text = func(n int) string { return prefix + inner(n) + suffix }
	return s
}

func (s shape) malformed() shape {
	s.invalid = true
	return s
}

// numbered returns n copies of a unit, in which the number of the copy replaces each "§".
func numbered(unit string, n int) string {
	parts := strings.Split(unit, "§")
	return join(n, func(i int) string { return strings.Join(parts, strconv.Itoa(i)) })
}

func join(n int, item func(i int) string) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(item(i))
	}
	return b.String()
}

// place returns one input per shape. put adds a text to a request.
func place(prefix string, put func(r *Request, text string), shapes ...shape) (inputs []Input) {
	for _, s := range shapes {
		inputs = append(inputs, Input{
			Name: prefix + "-" + s.name, Max: s.limit, Invalid: s.invalid,
			apply: func(r *Request, n int) { put(r, s.text(n)) },
		})
	}
	return inputs
}

// bodies returns inputs that send the shapes as compressed bodies.
func bodies(prefix, contentType, encoding string, shapes ...shape) []Input {
	return storing(place(prefix, func(r *Request, text string) { r.setBody(contentType, encoding, text) }, shapes...))
}

func storing(inputs []Input) []Input {
	for i := range inputs {
		inputs[i].Stores = true
	}
	return inputs
}

func (r *Request) setBody(contentType, encoding, text string) {
	r.Header.Set("Content-Type", contentType)
	if encoding != "" {
		r.Header.Set("Content-Encoding", encoding)
	}
	r.Body = compress(encoding, text)
}

// compress ignores errors, because its options are constant and it writes to memory.
func compress(encoding, text string) []byte {
	switch encoding {
	case "snappy":
		return snappy.Encode(nil, []byte(text))
	case "zstd":
		w, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
		return w.EncodeAll([]byte(text), nil)
	case "gzip":
		var b bytes.Buffer
		w, _ := gzip.NewWriterLevel(&b, gzip.BestSpeed)
		_, _ = w.Write([]byte(text))
		_ = w.Close()
		return b.Bytes()
	}
	return []byte(text)
}

// bombs returns bodies that attack the decompression itself.
func bombs(contentType string) (inputs []Input) {
	for _, encoding := range []string{"gzip", "zstd"} {
		frames := func(name string, limit, size int) shape {
			return grow(name, limit, func(n int) string {
				return strings.Repeat(string(compress(encoding, strings.Repeat("\n", size))), n)
			}).malformed()
		}
		inputs = append(inputs, place(encoding, func(r *Request, text string) {
			r.setBody(contentType, "", text)
			r.Header.Set("Content-Encoding", encoding)
		}, frames("large-frames", 4096, 1<<20), frames("small-frames", 1<<20, 1))...)
	}
	return append(inputs, Input{Name: "snappy-length", Max: 1<<31 - 1, Invalid: true, apply: func(r *Request, n int) {
		r.setBody(contentType, "snappy", "")
		r.Body = []byte(varint(n) + "\x00a")
	}})
}

// envelope returns the inputs that apply to every route, because they do not depend on its format.
func envelope() []Input {
	input := func(name string, limit int, apply func(*Request, int)) Input {
		return Input{Name: "http-" + name, Max: limit, Growth: limit, Invalid: true, apply: apply}
	}
	headers := func(name, unit string, keys ...string) Input {
		return input(name, maxHeader/(len(unit)+5)/len(keys), func(r *Request, n int) {
			for _, key := range keys {
				r.Header.Set(key, numbered(unit, n)+"a")
			}
		})
	}
	return []Input{
		input("path", maxHeader/4, func(r *Request, n int) { r.Path += strings.Repeat("/a/b", n-1) }),
		input("parameters", 10_000, func(r *Request, n int) { r.Query["a"] = make([]string, n) }),
		input("headers", 30_000, func(r *Request, n int) {
			for i := range n {
				r.Header.Set("A"+strconv.Itoa(i), "")
			}
		}),
		headers("negotiation", "a/§;q=0.§,", "Accept", "Accept-Encoding", "Cache-Control"),
		headers("content-type", "a;p§=", "Content-Type"),
		headers("source", "<§,", "User-Agent", "X-Dashboard-Uid", "X-Panel-Id", "X-Forwarded-For", "Tracestate"),
		headers("tenants", "t§|", "X-Scope-OrgID"),
		input("ranges", 10_000, func(r *Request, n int) { r.Header.Set("Range", "bytes="+numbered("§-§,", n)) }),
		input("body", maxForm/4, func(r *Request, n int) { r.setBody(formType, "", strings.Repeat("0x1+", n)) }),
		input("multipart", 20_000, func(r *Request, n int) {
			part := "--b\r\nContent-Disposition: form-data; name=a\r\n\r\na\r\n"
			r.setBody("multipart/form-data; boundary=b", "", strings.Repeat(part, n)+"--b--")
		}),
	}
}
