package exposition

import (
	"bytes"
	"strconv"
	"sync"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

const (
	// placeholder replaces a line that the parser need not read. normalize removes all other comments, so the
	// parser reports a comment exactly for each such line.
	placeholder = "#"
	// costPlainLine is the memory of a plainLine and of its lookup.
	costPlainLine = 80
	// maxPooledBytes is the size of the largest buffers that are reused.
	maxPooledBytes = 3 << 20
)

// plainLine is a line of the text format that has a decimal value and an optional timestamp, each after one space.
// If its series is cached, the parser has accepted that series before, so the line is valid.
type plainLine struct {
	from, to     int // offsets in the text, without the newline
	v            float64
	t            int64
	hasTimestamp bool
}

// seriesCache finds the series of a text body in the conversion cache. A key consists of the series as the body
// spells it and of the last declared type, because the parsers normalize "le" and "quantile" depending on that type.
type seriesCache struct {
	conversioncache.Handle

	root    conversioncache.Key // covers the format and the parameters of the request
	typeKey conversioncache.Key
	next    int // the first of lines that the parser has not reached
	*buffers
}

// noCache returns a seriesCache that finds nothing.
func noCache() *seriesCache { return &seriesCache{buffers: &buffers{}} }

// buffers is the part of a seriesCache that is reused for later requests.
type buffers struct {
	text    []byte // the result of normalize
	lines   []plainLine
	lookups []conversioncache.Lookup // one for each of lines
}

//nolint:gochecknoglobals // It only recycles memory.
var pooledBuffers = sync.Pool{New: func() any { return new(buffers) }}

// newBuffers returns empty buffers. The caller must call release.
func newBuffers() *buffers {
	b, _ := pooledBuffers.Get().(*buffers)
	return b
}

func (b *buffers) release() {
	if cap(b.text)+costPlainLine*cap(b.lines) <= maxPooledBytes {
		clear(b.lookups)
		*b = buffers{b.text[:0], b.lines[:0], b.lookups[:0]}
		pooledBuffers.Put(b)
	}
}

// setType must be called at the start of the body and for each declaration of a type.
func (c *seriesCache) setType(t model.MetricType) {
	if t != model.MetricTypeHistogram && t != model.MetricTypeSummary {
		t = model.MetricTypeUnknown
	}
	c.typeKey = c.root.With([]byte(t))
}

// lookup sets the key and the record of s.
func (c *seriesCache) lookup(s *Sample) {
	if c.Enabled() {
		s.key = c.typeKey.With(s.seriesText)
		s.record = c.Get(s.key)
	}
}

// replaceCachedLines replaces the plain lines of c.text whose series are cached with placeholders. The errors of
// the parser stay the same, because they quote only the invalid line.
func (c *seriesCache) replaceCachedLines(r *remotewrite.Request) error {
	if !c.Enabled() {
		return nil
	}
	if err := c.listPlainLines(r); err != nil {
		return err
	}
	c.GetAll(c.lookups)

	out, copied := c.text[:0], 0
	for i, l := range c.lines {
		if c.lookups[i].Record != nil {
			out, copied = append(append(out, c.text[copied:l.from]...), placeholder...), l.to
		}
	}
	c.text = append(out, c.text[copied:]...)
	return nil
}

// listPlainLines fills c.lines and the keys of c.lookups.
func (c *seriesCache) listPlainLines(r *remotewrite.Request) error {
	c.setType("")
	offset := 0
	for line := range bytes.Lines(c.text) {
		l := plainLine{from: offset, to: offset + len(line) - 1}
		offset += len(line)
		line = line[:len(line)-1]

		cost := costStep
		if bytes.HasPrefix(line, []byte("# TYPE ")) {
			c.setType(model.MetricType(line[bytes.LastIndexByte(line, ' ')+1:]))
		} else if series, numbers := cutSeries(line); len(series) > 0 && l.parseNumbers(numbers) {
			c.lines = append(c.lines, l)
			c.lookups = append(c.lookups, conversioncache.Lookup{Key: c.typeKey.With(series)})
			cost = costPlainLine
		}
		if err := r.Charge(cost); err != nil {
			return err
		}
	}
	return nil
}

// cutSeries splits a plain line at the space after its series. For other lines, the series can be wrong or nil.
func cutSeries(line []byte) (series, numbers []byte) {
	end := bytes.LastIndexByte(line, '}') + 1
	if end == 0 {
		end = bytes.IndexByte(line, ' ')
	}
	if end <= 0 || end == len(line) || line[end] != ' ' {
		return nil, nil
	}
	return line[:end], line[end+1:]
}

// parseNumbers reads the value and the timestamp, and reports whether they are plain decimal numbers.
func (l *plainLine) parseNumbers(text []byte) bool {
	value, timestamp, hasTimestamp := bytes.Cut(text, []byte(" "))
	for _, c := range value {
		if (c < '0' || c > '9') && c != '.' && c != '-' && c != '+' && c != 'e' && c != 'E' {
			return false
		}
	}
	var err error
	if l.v, err = strconv.ParseFloat(string(value), 64); err != nil || !hasTimestamp {
		return err == nil
	}

	const bits = 63 // The parser accepts no sign.
	t, err := strconv.ParseUint(string(timestamp), 10, bits)
	l.t, l.hasTimestamp = int64(t), true
	return err == nil
}

// readLine sets s to the sample for the next placeholder. It returns false if there is none.
func (c *seriesCache) readLine(s *Sample) bool {
	for ; c.next < len(c.lines); c.next++ {
		if l, record := &c.lines[c.next], c.lookups[c.next].Record; record != nil {
			*s = Sample{
				Sample:       remotewrite.Sample{T: l.t, V: l.v, Exemplars: s.Exemplars[:0]},
				HasTimestamp: l.hasTimestamp, record: record,
			}
			c.next++
			return true
		}
	}
	return false
}

// importedSeries holds the results of an import that depend only on the series of a line.
type importedSeries struct {
	name string // the metric name in the body
	// labels includes extra_label. nonEmpty omits the labels with empty values.
	labels, nonEmpty remotewrite.EncodedLabels
	spelling         uint64 // hash of the text of the series
	// These hashes are set only with extra_label. They cover the values that the parameter has replaced, and
	// the labels before and after that.
	replaced, original, stored uint64
}

func (s *importedSeries) write(r *conversioncache.Record) {
	r.AddString(s.name)
	r.AddBytes(s.labels)
	hasEmpty := len(s.nonEmpty) < len(s.labels)
	if r.AddBool(hasEmpty); hasEmpty {
		r.AddBytes(s.nonEmpty)
	}
	for _, n := range [...]uint64{s.spelling, s.replaced, s.original, s.stored} {
		r.AddNumber(n)
	}
}

func (s *importedSeries) read(r conversioncache.Record) {
	s.name = r.ReadString()
	s.labels = r.ReadBytes()
	if s.nonEmpty = s.labels; r.ReadBool() {
		s.nonEmpty = r.ReadBytes()
	}
	for _, n := range [...]*uint64{&s.spelling, &s.replaced, &s.original, &s.stored} {
		*n = r.ReadNumber()
	}
}

// metricNameOf returns importedSeries.name.
func metricNameOf(r conversioncache.Record) string { return r.ReadString() }
