package exposition

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/collision"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxExtraLabels limits the parameter extra_label, because its cost per sample is quadratic.
const maxExtraLabels = 64

// costOriginal is the memory of a map entry with two hashes.
const costOriginal = 40

// maxExpectedSeries limits the series for which memory is allocated in advance. minLineBytes is the size of a short
// line, and keeps that memory proportional to the body.
const (
	maxExpectedSeries = 10_000
	minLineBytes      = 64
)

//nolint:gochecknoglobals // It is a constant.
var protocolKey = conversioncache.NewKey("text")

// ImportHandler returns the handler of /api/v1/import/prometheus. It responds with 204 if no sample
// was rejected or merged. Samples without a timestamp get the parameter timestamp, or else the time of arrival.
// Each parameter extra_label=name=value sets a label on all series.
func ImportHandler(d *distributor.Distributor) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		result, err := d.WriteHTTP(w, req, distributor.Upload{
			Format:   "text",
			TimeUnit: "milliseconds, or in seconds with OpenMetrics",
			Convert: func(in distributor.Input, r *remotewrite.Request) error {
				return convertImport(req, in, r)
			},
		})
		merged := slices.IndexFunc(result.Warnings, func(w remotewrite.Warning) bool {
			return w.Reason == ingesterapi.WarningMergedStreams
		})
		switch {
		case err != nil:
			distributor.RespondError(w, err)
		case len(result.Rejected) > 0:
			http.Error(w, result.Explain(), errkind.Invalid.HTTPStatus())
		case merged >= 0: // Status 204 has no body for a warning.
			http.Error(w, "the samples were stored, but "+result.Warnings[merged].Text, errkind.Invalid.HTTPStatus())
		default:
			w.WriteHeader(http.StatusNoContent)
		}
	})
}

func convertImport(req *http.Request, in distributor.Input, r *remotewrite.Request) error {
	// Request.ParseForm would consume a body that has the content type of a form.
	query, err := url.ParseQuery(req.URL.RawQuery)
	if err != nil {
		return errkind.New(errkind.Invalid, "parse URL parameters: %w", err)
	}
	extra, err := extraLabels(query)
	if err != nil {
		return err
	}
	timestamp, err := strconv.ParseInt(cmp.Or(query.Get("timestamp"), "0"), 10, 64)
	if err != nil {
		return errkind.New(errkind.Invalid, "timestamp is %.30q; must be a Unix time in milliseconds",
			query.Get("timestamp"))
	}

	r.MergeAdvice = "lines with different labels must still differ after extra_label is applied"
	expected := min(bytes.Count(in.Body, []byte("\n")), len(in.Body)/minLineBytes, maxExpectedSeries)
	collisions, err := collision.NewChecker(in, r, expected)
	if err != nil {
		return err
	}
	defer collisions.Release()
	buffers := newBuffers()
	defer buffers.release()

	im := importer{
		request: r, collisions: collisions, untimed: collision.Point{T: timestamp},
		cache: seriesCache{Handle: in.Cache, root: protocolKey, buffers: buffers},
	}
	if len(extra) > 0 {
		im.extra, im.builder, im.originals = extra, labels.NewBuilder(labels.EmptyLabels()), map[uint64]uint64{}
	}
	for _, l := range extra {
		im.cache.root = im.cache.root.With([]byte(l.Name)).With([]byte(l.Value))
	}
	if timestamp == 0 { // A sample that gets the time of arrival never repeats a sample of another request.
		im.untimed = collision.Point{T: in.Now.UnixMilli(), Instant: rand.Uint64()}
	}
	return parseBody(in.Body, req.Header.Get("Content-Type"), r, &im.cache, im.add)
}

// importer holds the state of one import request.
type importer struct {
	request    *remotewrite.Request
	collisions *collision.Checker
	untimed    collision.Point // the last sample without a timestamp

	extra     []labels.Label
	builder   *labels.Builder
	originals map[uint64]uint64 // hash of the labels in the body, by hash of the stored labels

	cache seriesCache
	// These buffers hold parts of the current line.
	encoded, nonEmpty remotewrite.EncodedLabels
	record            conversioncache.Record
}

// add adds s to the request, or rejects it if an earlier line has taken its millisecond.
func (im *importer) add(s *Sample) error {
	var series importedSeries
	if s.record != nil {
		series.read(s.record)
	} else {
		series = im.convertSeries(s)
	}
	if err := im.checkOriginal(&series); err != nil {
		return err
	}

	p := im.identify(s, &series)
	s.T, p.Stream = p.T, series.replaced
	switch taken, err := im.collisions.Check(series.nonEmpty, p); {
	case err != nil:
		return err
	case taken:
		return im.collisions.Reject(series.labels)
	}
	s.Origin = p.Origin().AsExclusive()
	return im.request.AddEncoded(series.labels, &s.Sample)
}

// convertSeries converts the labels of s, and caches the result. The result is valid until the next call.
func (im *importer) convertSeries(s *Sample) importedSeries {
	series := importedSeries{name: s.Labels.Get(model.MetricNameLabel), spelling: xxhash.Sum64(s.seriesText)}
	lset := s.Labels
	if len(im.extra) > 0 {
		lset, series.replaced = im.setExtraLabels(lset)
		series.original, series.stored = s.Labels.WithoutEmpty().Hash(), lset.Hash()
	}
	im.encoded.Set(lset)
	series.labels, series.nonEmpty = im.encoded, im.encoded
	if nonEmpty := lset.WithoutEmpty(); !labels.Equal(nonEmpty, lset) {
		im.nonEmpty.Set(nonEmpty)
		series.nonEmpty = im.nonEmpty
	}

	if s.key != (conversioncache.Key{}) {
		im.record = im.record[:0]
		series.write(&im.record)
		im.cache.Put(s.key, im.record)
	}
	return series
}

// identify returns the identity of s without its stream. A line repeats an earlier line only if it has a
// timestamp, and spells the series in the same way.
func (im *importer) identify(s *Sample, series *importedSeries) collision.Point {
	if !s.HasTimestamp {
		im.untimed.Occurrence++
		return im.untimed
	}
	p := collision.Point{T: s.T, Occurrence: series.spelling}
	const millisecondDigits = 3
	if _, fraction, _ := bytes.Cut(bytes.TrimRight(s.timeText, "0"), []byte(".")); len(fraction) > millisecondDigits {
		p.Instant = xxhash.Sum64(fraction)
	}
	return p
}

// setExtraLabels applies the parameter extra_label. It also returns a hash of the values that it has replaced.
// A missing label counts as an empty value.
func (im *importer) setExtraLabels(lset labels.Labels) (_ labels.Labels, replaced uint64) {
	im.builder.Reset(lset)
	for _, l := range im.extra {
		if old := lset.Get(l.Name); old != l.Value {
			replaced += xxhash.Sum64String(l.Name + "=" + old)
		}
		im.builder.Set(l.Name, l.Value)
	}
	return im.builder.Labels(), replaced
}

// checkOriginal returns an error if extra_label merges the series with another series of the request.
func (im *importer) checkOriginal(s *importedSeries) error {
	if len(im.extra) == 0 {
		return nil
	}
	if known, ok := im.originals[s.stored]; ok && known != s.original {
		return errkind.New(errkind.Invalid, "extra_label gives different series the same labels: %.500s",
			s.labels.Labels())
	}
	im.originals[s.stored] = s.original
	return im.request.Charge(costOriginal)
}

// extraLabels returns the labels of the parameter extra_label.
func extraLabels(query url.Values) ([]labels.Label, error) {
	var extra []labels.Label
	for _, pair := range query["extra_label"] {
		name, value, ok := strings.Cut(pair, "=")
		if !ok || name == "" {
			return nil, errkind.New(errkind.Invalid, "extra_label is %.200q; must have the form name=value", pair)
		}
		extra = append(extra, labels.Label{Name: name, Value: value})
	}
	if len(extra) > maxExtraLabels {
		return nil, errkind.New(errkind.Invalid, "extra_label is set more than %d times", maxExtraLabels)
	}
	return extra, nil
}
