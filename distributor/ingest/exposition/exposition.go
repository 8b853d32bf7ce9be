// Package exposition converts the formats that Prometheus scrapes into write requests: the text
// format, OpenMetrics and delimited protobuf. Parse is shared by the text import and the Pushgateway
// API. It uses Prometheus' parsers, and checks the input first because they assume trusted targets.
package exposition

import (
	"bytes"
	"errors"
	"io"
	"mime"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/protocost"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// lineExpansion is the memory that the text parsers need for each byte of the longest line.
	lineExpansion = 32
	// parserBytes is charged for each protobuf parser, which limits the number of empty families.
	parserBytes = 1 << 10
	// maxNativeBuckets limits a native histogram before it is parsed. The parser removes empty buckets,
	// which takes quadratic time.
	maxNativeBuckets = 10_000
)

// Sample is one parsed sample.
type Sample struct {
	remotewrite.Sample

	// Family is the name of the sample's metric family. It is the metric name if no family is declared.
	Family string
	// Type is the type of the family, or empty if none is declared.
	Type model.MetricType
	// HasTimestamp reports whether the body sets T.
	HasTimestamp bool

	// seriesText is the name and the labels as the body spells them.
	seriesText []byte
	// timeText is the timestamp as OpenMetrics spells it, which can be finer than T. It is empty in other formats.
	timeText []byte

	// record is set instead of Labels if the series is cached. Otherwise, key is the key for its
	// record, or the zero Key if the series must not be cached.
	record conversioncache.Record
	key    conversioncache.Key
}

// costStep is charged for each pass over a line. Empty lines and comments need no memory, but only a
// charge detects that the request is canceled.
const costStep = 1

// Parse calls visit for each sample in body, and adds the metadata of the families to r. The Sample is
// reused after visit returns, but its labels, strings and histograms stay valid. Parse charges its own
// memory to r. It returns an errkind.Invalid error if the body is malformed, and the errors of visit.
//
// A body with an unknown content type is read as the text format, because curl sends the content
// type of a form by default. The text format needs no final newline.
func Parse(body []byte, contentType string, r *remotewrite.Request, visit func(*Sample) error) error {
	return parseBody(body, contentType, r, noCache(), visit)
}

// parseBody is like Parse, but builds no labels for the series that are cached.
func parseBody(
	body []byte, contentType string, r *remotewrite.Request, cache *seriesCache, visit func(*Sample) error,
) error {
	media, _, _ := mime.ParseMediaType(contentType) // An invalid content type is an unknown content type.
	if media == "application/vnd.google.protobuf" {
		return parseProtobuf(body, r, visit)
	}

	body = bytes.TrimPrefix(body, []byte(distributor.ByteOrderMark))
	longest, err := checkLines(body, r)
	if err == nil {
		err = r.Charge(lineExpansion * longest)
	}
	if err != nil {
		return err
	}
	openMetrics := media == "application/openmetrics-text"
	if cache.text, err = normalize(cache.text, body, openMetrics, r); err != nil {
		return err
	}
	if openMetrics {
		cache.root = cache.root.With([]byte(media))
		p := textparse.NewOpenMetricsParser(cache.text, labels.NewSymbolTable())
		return parse(p, r, cache, withTimeText(cache.text, visit))
	}

	if err := cache.replaceCachedLines(r); err != nil {
		return err
	}
	return parse(textparse.NewPromParser(cache.text, labels.NewSymbolTable(), false), r, cache, visit)
}

// withTimeText returns a visitor that sets Sample.timeText and then calls visit. The parser does not return that
// text, but each line of OpenMetrics is either one sample or starts with "#".
func withTimeText(text []byte, visit func(*Sample) error) func(*Sample) error {
	return func(s *Sample) error {
		line := []byte("#")
		for bytes.HasPrefix(line, []byte("#")) {
			line, text, _ = bytes.Cut(text, []byte("\n"))
		}
		if s.HasTimestamp {
			_, afterValue := cutToken(bytes.TrimLeft(bytes.TrimPrefix(line, s.seriesText), blanks))
			s.timeText, _ = cutToken(afterValue)
		}
		return visit(s)
	}
}

// checkLines returns the length of the longest line. It rejects the input that the text parsers
// mishandle: a NUL byte ends their input without an error, and an unclosed quote continues a series
// on the next line, so that the length of a line would not limit their memory.
func checkLines(body []byte, r *remotewrite.Request) (longest int, err error) {
	if err := distributor.CheckNewlines(body); err != nil {
		return 0, err
	}

	number := 0
	for line := range bytes.Lines(body) {
		if err := r.Charge(costStep); err != nil {
			return 0, err
		}
		number++
		longest = max(longest, len(line))
		switch {
		case len(line) > protocost.MaxFieldBytes:
			return 0, errkind.New(errkind.Invalid, "line %d has more than %d bytes", number, protocost.MaxFieldBytes)
		case bytes.IndexByte(line, 0) >= 0:
			return 0, errkind.New(errkind.Invalid,
				"line %d contains a NUL byte; check the Content-Type and Content-Encoding headers", number)
		case !bytes.HasPrefix(bytes.TrimLeft(line, " \t"), []byte("#")) && hasOpenQuote(line):
			return 0, errkind.New(errkind.Invalid, "line %d has a quote that is not closed: %.200q", number, line)
		}
	}
	return longest, nil
}

func hasOpenQuote(line []byte) (open bool) {
	if bytes.IndexByte(line, '\\') < 0 {
		return bytes.Count(line, []byte(`"`))%2 == 1
	}
	for i := 0; i < len(line); i++ {
		switch line[i] {
		case '\\':
			i++
		case '"':
			open = !open
		}
	}
	return open
}

// familyType describes io.prometheus.client.MetricFamily.
var familyType = func() *protocost.Type {
	type fields = []*protocost.Type
	message := func(f fields) *protocost.Type { return &protocost.Type{Bytes: 128, Fields: f} }
	small, varints := &protocost.Type{Bytes: 64}, &protocost.Type{Varints: true}
	exemplar := message(fields{1: small, 3: small})
	histogram := message(fields{
		3: message(fields{3: exemplar}), 9: small, 10: varints, 12: small, 13: varints, 15: small, 16: exemplar,
	})
	counter, summary := message(fields{2: exemplar, 3: small}), message(fields{3: small, 4: small})
	return message(fields{4: message(fields{1: small, 2: small, 3: counter, 4: summary, 5: small, 7: histogram})})
}()

// parseProtobuf parses each metric family with its own parser. One parser would recurse for each
// family without metrics, and a few million of them would overflow the stack.
func parseProtobuf(body []byte, r *remotewrite.Request, visit func(*Sample) error) error {
	symbols := labels.NewSymbolTable()
	meter, cache := protocost.Meter{Charge: r.Charge}, noCache()
	for len(body) > 0 {
		family, n := protowire.ConsumeBytes(body)
		if n < 0 {
			return errkind.New(errkind.Invalid, "read delimited protobuf message: %w", protowire.ParseError(n))
		}
		if err := meter.Admit(family, familyType); err != nil {
			return err
		}
		if err := r.Charge(parserBytes); err != nil {
			return err
		}
		if err := checkFamily(family); err != nil {
			return err
		}
		if err := r.Canceled(); err != nil { // Neither of the two decoders can be interrupted.
			return err
		}

		const keepClassicBuckets = true
		p := textparse.NewProtobufParser(body[:n], false, keepClassicBuckets, false, false, symbols)
		if err := parse(p, r, cache, visit); err != nil {
			return err
		}
		body = body[n:]
	}
	return nil
}

// checkFamily decodes a metric family with the standard decoder, and checks the size of its histograms.
// Prometheus' decoder reads past the end of a truncated packed list. It could then find messages in
// bytes that protocost has counted as a string.
func checkFamily(encoded []byte) error {
	var decoded dto.MetricFamily
	if err := proto.Unmarshal(encoded, &decoded); err != nil {
		return errkind.New(errkind.Invalid, "decode metric family: %w", err)
	}
	for _, m := range decoded.GetMetric() {
		h := m.GetHistogram()
		n := len(h.GetPositiveDelta()) + len(h.GetNegativeDelta()) +
			len(h.GetPositiveCount()) + len(h.GetNegativeCount())
		if n > maxNativeBuckets {
			return errkind.New(errkind.Invalid, "native histogram %.200q has %d buckets; the maximum is %d",
				decoded.GetName(), n, maxNativeBuckets)
		}
	}
	return nil
}

func parse(p textparse.Parser, r *remotewrite.Request, cache *seriesCache, visit func(*Sample) error) error {
	var (
		declared families
		s        Sample
	)
	cache.setType("")
	for {
		entry, err := p.Next()
		if errors.Is(err, io.EOF) {
			return declared.addUsed(r)
		}
		if err != nil {
			return errkind.New(errkind.Invalid, "parse request body: %.500s", err.Error())
		}

		if err := r.Charge(costStep); err != nil {
			return err
		}

		switch entry {
		case textparse.EntryHelp:
			name, help := p.Help()
			declared.declare(name).Help = string(help)
			err = r.Charge(costDeclaration + len(name) + len(help))
		case textparse.EntryUnit:
			name, unit := p.Unit()
			declared.declare(name).Unit = string(unit)
			err = r.Charge(costDeclaration + len(name) + len(unit))
		case textparse.EntryType:
			name, typ := p.Type()
			declared.declare(name).Type = typ
			cache.setType(typ)
			err = r.Charge(costDeclaration + len(name))
		case textparse.EntrySeries, textparse.EntryHistogram:
			s.read(p, entry, cache)
			err = visit(s.setFamily(&declared))
		case textparse.EntryComment:
			if cache.readLine(&s) {
				err = visit(s.setFamily(&declared))
			}
		}
		if err != nil {
			return err
		}
	}
}

// read sets s to the parser's current sample.
func (s *Sample) read(p textparse.Parser, entry textparse.Entry, cache *seriesCache) {
	*s = Sample{Sample: remotewrite.Sample{Exemplars: s.Exemplars[:0]}}
	var timestamp *int64
	if entry == textparse.EntryHistogram {
		s.seriesText, timestamp, s.H, s.FH = p.Histogram()
	} else {
		s.seriesText, timestamp, s.V = p.Series()
	}
	if timestamp != nil {
		s.T, s.HasTimestamp = *timestamp, true
	}

	if cache.lookup(s); s.record == nil {
		p.Labels(&s.Labels)
	}
	for e := (exemplar.Exemplar{}); p.Exemplar(&e); e = (exemplar.Exemplar{}) {
		s.Exemplars = append(s.Exemplars, e)
	}
}

// setFamily sets the family and the type of s, and returns s.
func (s *Sample) setFamily(declared *families) *Sample {
	if s.record != nil {
		s.Family = metricNameOf(s.record)
	} else {
		s.Family = s.Labels.Get(model.MetricNameLabel)
	}
	if f := declared.use(s.Family); f != nil {
		s.Family, s.Type = f.name, f.metadata.Type
	}
	return s
}
