package influx

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"
	"unsafe"

	"github.com/cespare/xxhash/v2"
	"github.com/influxdata/line-protocol/v2/lineprotocol"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// reasonInvalidLine is the rejection reason for a line that cannot be parsed.
const reasonInvalidLine ingesterapi.Reason = "invalid_line"

const (
	// costLineByte is the temporary memory for each byte of one line. The worst cases are a line of
	// short tags, and an error of the decoder that quotes a token of control characters.
	costLineByte = 64
	// costPoint is the memory of a point and of its entry in the map of series.
	costPoint = 192
	// costError is the memory of an error. Charging it also limits the time spent on invalid lines.
	costError = 512
	// maxExpectedPoints limits the points that are allocated in advance. InfluxDB recommends this batch size.
	maxExpectedPoints = 5000
	// maxPooledBody and maxPooledPoints describe the largest request whose buffers are reused.
	maxPooledBody, maxPooledPoints = 1 << 20, 1 << 14
)

// converter converts one request body.
type converter struct {
	r         *remotewrite.Request
	body      []byte
	now       time.Time     // timestamp of the lines that have none
	unit      time.Duration // unit of the timestamps
	suffix    bool          // true if the field "value" also becomes a suffix of the metric name
	utf8Names bool          // true if names are stored unchanged
	database  database
	cache     conversioncache.Handle

	textFields int
	hasPoints  bool
	nextHead   int // the first of heads that the decoder has not passed
	*buffers
}

// buffers is the part of a converter that is reused for later requests.
type buffers struct {
	points  []point
	heads   []head
	lookups []conversioncache.Lookup // one for each head
	text    []byte                   // see replaceCachedHeads

	// These buffers hold parts of the current line.
	tags                   [][]byte // encoded labels in scratch
	scratch, name, encoded []byte
	record                 conversioncache.Record
}

//nolint:gochecknoglobals // It only recycles memory.
var pooledBuffers = sync.Pool{New: func() any { return new(buffers) }}

// release returns the buffers to the pool, unless the request was large.
func (c *converter) release(bodyBytes int) {
	if bodyBytes <= maxPooledBody && max(cap(c.points), cap(c.heads)) <= maxPooledPoints {
		clear(c.lookups)
		c.points, c.heads, c.lookups = c.points[:0], c.heads[:0], c.lookups[:0]
		pooledBuffers.Put(c.buffers)
	}
	c.buffers, c.body = nil, nil
}

// convert adds the samples of the body to the request. It rejects invalid lines and converts the
// others. It returns an error only if the request exceeds its memory limit.
func (c *converter) convert() error {
	c.body = bytes.TrimPrefix(c.body, []byte(distributor.ByteOrderMark))
	if err := distributor.CheckNewlines(c.body); err != nil {
		return err
	}
	c.buffers, _ = pooledBuffers.Get().(*buffers)
	defer c.release(len(c.body))

	longest, lines := 0, 0
	for line := range bytes.Lines(c.body) {
		lines++
		longest = max(longest, len(line))
	}
	// A text field can span lines. The decoder copies it if it has escapes, and quotes it in an error
	// if it is not valid UTF-8.
	isText := utf8.Valid(c.body)
	if !isText {
		longest = len(c.body)
	}
	expected := min(lines, maxExpectedPoints)
	if err := c.r.Charge(costLineByte*longest + 2*len(c.body) + expected*int(unsafe.Sizeof(point{}))); err != nil {
		return err
	}
	c.points = slices.Grow(c.points, expected)
	if isText && c.cache.Enabled() { // An error must not quote a placeholder.
		if err := c.replaceCachedHeads(); err != nil {
			return err
		}
	}

	for d := lineprotocol.NewDecoderWithBytes(c.body); d.Next(); {
		first := len(c.points)
		err := c.convertLine(d)
		if invalid, ok := errors.AsType[*lineprotocol.DecodeError](err); ok {
			c.r.Reject(reasonInvalidLine, max(1, len(c.points)-first),
				fmt.Sprintf("line %d: %.200s", invalid.Line, invalid.Err))
			c.points = c.points[:first]
			err = c.r.Charge(costError)
		}
		if err != nil {
			return err
		}
	}

	c.hasPoints = len(c.points) > 0
	return addPoints(c.r, c.points)
}

// convertLine appends one point for each field of a line that is not text. It returns a
// *lineprotocol.DecodeError if the line is invalid.
func (c *converter) convertLine(d *lineprotocol.Decoder) error {
	stream, err := c.convertHead(d)
	if err != nil {
		return err
	}
	stream = 31*stream + c.database.hash
	prefix, first := len(c.name), len(c.points)

	for tagBytes := len(c.encoded); ; {
		key, kind, text, err := d.NextFieldBytes()
		if err != nil {
			return err
		}
		if key == nil {
			break
		}
		if kind == lineprotocol.String {
			c.textFields++
			continue
		}
		v, err := parseValue(kind, text)
		if err != nil {
			return c.invalid(text, fmt.Errorf("field %.50q: %w", key, err))
		}

		if c.name = c.name[:prefix]; c.suffix || string(key) != "value" {
			c.name = c.appendName(append(c.name, '_'), key, true)
		}
		// Each field is charged for a copy of the tags, which also bounds the time for comparing them.
		c.encoded = remotewrite.AppendLabel(c.encoded[:tagBytes], []byte("__name__"), c.name)
		lset, err := remotewrite.CopyToBuf(c.r, c.encoded)
		if err := cmp.Or(err, c.r.Charge(costPoint)); err != nil {
			return err
		}
		c.points = append(c.points, point{lset, len(c.name), 31*stream + xxhash.Sum64(key), 0, v})
	}

	nanos, err := c.timestamp(d)
	for i := first; i < len(c.points); i++ {
		c.points[i].nanos = nanos
	}
	return err
}

// convertHead sets c.name to the start of the metric names of a line, and c.encoded to their other labels. It
// returns a hash of the names before their conversion.
func (c *converter) convertHead(d *lineprotocol.Decoder) (stream uint64, _ error) {
	measurement, err := d.Measurement()
	if err != nil {
		return 0, err
	}
	h := c.findHead(measurement)
	if h != nil && h.Record != nil {
		return c.loadHead(h.Record), nil
	}

	c.name = c.appendName(c.name[:0], measurement, true)
	stream = 31 * xxhash.Sum64(measurement)
	renamed, err := c.encodeTags(d)
	if stream += renamed; err == nil && h != nil {
		c.saveHead(h.Key, stream)
	}
	return stream, err
}

// encodeTags sets c.encoded to the labels for the tags of a line. It sorts them, so that the encoded
// labels identify the series. It returns a hash of the keys that differ from their label names.
func (c *converter) encodeTags(d *lineprotocol.Decoder) (renamed uint64, _ error) {
	c.tags, c.scratch = c.tags[:0], c.scratch[:0]
	key, value, err := d.NextTag()
	for ; key != nil; key, value, err = d.NextTag() {
		c.encoded = c.appendName(c.encoded[:0], key, false)
		if c.database.reserves(c.encoded) {
			c.encoded = slices.Insert(c.encoded, 0, []byte(model.ExportedLabelPrefix)...)
		}
		if !bytes.Equal(c.encoded, key) {
			renamed += xxhash.Sum64(key) // A sum does not depend on the order of the tags.
		}
		from := len(c.scratch)
		c.scratch = remotewrite.AppendLabel(c.scratch, c.encoded, value)
		c.tags = append(c.tags, c.scratch[from:])
	}
	slices.SortFunc(c.tags, bytes.Compare)
	c.encoded = append(c.encoded[:0], c.database.encoded...)
	for _, label := range c.tags {
		c.encoded = append(c.encoded, label...)
	}
	return renamed, err
}

// timestamp returns the timestamp of a line in nanoseconds since the Unix epoch.
func (c *converter) timestamp(d *lineprotocol.Decoder) (int64, error) {
	text, err := d.TimeBytes()
	if text == nil {
		return c.now.UnixNano(), err
	}
	t, err := strconv.ParseInt(string(text), 10, 64)
	nanos := t * int64(c.unit)
	if err != nil || nanos/int64(c.unit) != t {
		return 0, c.invalid(text, fmt.Errorf("timestamp %.30q is out of range; check the parameter precision", text))
	}
	return nanos, nil
}

// invalid returns the error for the line that contains token, which must be a slice of the body.
func (c *converter) invalid(token []byte, err error) error {
	invalid := &lineprotocol.DecodeError{Err: err}
	if len(c.r.Skipped) == 0 { // Counting lines is slow, and only the first error is reported.
		invalid.Line = int64(bytes.Count(c.body[:cap(c.body)-cap(token)], []byte("\n"))) + 1
	}
	return invalid
}

func parseValue(kind lineprotocol.ValueKind, text []byte) (float64, error) {
	v, err := lineprotocol.NewValueFromBytes(kind, text)
	switch {
	case err != nil:
		return 0, err
	case kind == lineprotocol.Float:
		return v.FloatV(), nil
	case kind == lineprotocol.Int:
		return float64(v.IntV()), nil
	case kind == lineprotocol.Uint:
		return float64(v.UintV()), nil
	case v.BoolV():
		return 1, nil
	}
	return 0, nil
}

// appendName appends text to a name, and replaces each character that a classic Prometheus name
// cannot have with an underscore. Only metric names can have colons. A name that would start with a
// digit gets a leading underscore. With c.utf8Names, text is appended unchanged.
func (c *converter) appendName(name, text []byte, metric bool) []byte {
	if c.utf8Names {
		return append(name, text...)
	}
	if len(name) == 0 && '0' <= text[0] && text[0] <= '9' {
		name = append(name, '_')
	}
	for _, b := range text {
		if 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9' || b == ':' && metric {
			name = append(name, b)
		} else if utf8.RuneStart(b) {
			name = append(name, '_')
		}
	}
	return name
}
