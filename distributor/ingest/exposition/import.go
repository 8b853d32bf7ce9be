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
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/collision"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxExtraLabels limits the parameter extra_label, because its cost per sample is quadratic.
const maxExtraLabels = 64

// costOriginal is the memory of a map entry with two hashes.
const costOriginal = 40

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
	collisions, err := collision.NewChecker(in, r, 0)
	if err != nil {
		return err
	}
	im := importer{
		request: r, collisions: collisions, untimed: collision.Point{T: timestamp},
		extra: extra, builder: labels.NewBuilder(labels.EmptyLabels()), originals: map[uint64]uint64{},
	}
	if timestamp == 0 { // A sample that gets the time of arrival never repeats a sample of another request.
		im.untimed = collision.Point{T: in.Now.UnixMilli(), Instant: rand.Uint64()}
	}
	return Parse(in.Body, req.Header.Get("Content-Type"), r, im.add)
}

// importer holds the state of one import request.
type importer struct {
	request    *remotewrite.Request
	collisions *collision.Checker
	untimed    collision.Point // the last sample without a timestamp

	extra     []labels.Label
	builder   *labels.Builder
	originals map[uint64]uint64 // hash of the labels in the body, by hash of the stored labels
}

// add adds s to the request, or rejects it if an earlier line has taken its millisecond.
func (im *importer) add(s *Sample) (err error) {
	p := im.identify(s)
	s.T = p.T
	if p.Stream, err = im.setExtraLabels(s); err != nil {
		return err
	}

	switch taken, err := im.collisions.Check(s.Labels.WithoutEmpty(), p); {
	case err != nil:
		return err
	case taken:
		return im.collisions.Reject(s.Labels)
	}
	s.Origin = p.Origin().AsExclusive()
	return im.request.AddSample(&s.Sample)
}

// identify returns the identity of s without its stream. A line repeats an earlier line only if it has a
// timestamp, and spells the series in the same way.
func (im *importer) identify(s *Sample) collision.Point {
	if !s.HasTimestamp {
		im.untimed.Occurrence++
		return im.untimed
	}
	p := collision.Point{T: s.T, Occurrence: xxhash.Sum64(s.seriesText)}
	const millisecondDigits = 3
	if _, fraction, _ := bytes.Cut(bytes.TrimRight(s.timeText, "0"), []byte(".")); len(fraction) > millisecondDigits {
		p.Instant = xxhash.Sum64(fraction)
	}
	return p
}

// setExtraLabels applies the parameter extra_label to s. It returns a hash of the values that it has replaced.
// A missing label counts as an empty value.
func (im *importer) setExtraLabels(s *Sample) (replaced uint64, _ error) {
	if len(im.extra) == 0 {
		return 0, nil
	}
	original := s.Labels.WithoutEmpty().Hash()
	im.builder.Reset(s.Labels)
	for _, l := range im.extra {
		if old := s.Labels.Get(l.Name); old != l.Value {
			replaced += xxhash.Sum64String(l.Name + "=" + old)
		}
		im.builder.Set(l.Name, l.Value)
	}
	s.Labels = im.builder.Labels()

	stored := s.Labels.Hash()
	if known, ok := im.originals[stored]; ok && known != original {
		return 0, errkind.New(errkind.Invalid, "extra_label gives different series the same labels: %.500s", s.Labels)
	}
	im.originals[stored] = original
	return replaced, im.request.Charge(costOriginal)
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
