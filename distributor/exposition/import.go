package exposition

import (
	"cmp"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// maxExtraLabels limits the parameter extra_label, because its cost per sample is quadratic.
const maxExtraLabels = 64

// costOriginal is the memory of a map entry with two hashes.
const costOriginal = 40

// ImportHandler returns the handler of /api/v1/import/prometheus. It responds with 204 if all samples
// were stored. Samples without a timestamp get the parameter timestamp, or else the time of arrival.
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
		switch {
		case err != nil:
			distributor.RespondError(w, err)
		case len(result.Rejected) > 0:
			http.Error(w, result.Explain(), errkind.Invalid.HTTPStatus())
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

	builder := labels.NewBuilder(labels.EmptyLabels())
	originals := map[uint64]uint64{} // hash of the labels in the body, by hash of the stored labels
	return Parse(in.Body, req.Header.Get("Content-Type"), r, func(s *Sample) error {
		if !s.HasTimestamp {
			s.T = cmp.Or(timestamp, in.Now.UnixMilli())
		}
		if len(extra) == 0 {
			return r.AddSample(&s.Sample)
		}

		original := s.Labels.WithoutEmpty().Hash()
		builder.Reset(s.Labels)
		for _, l := range extra {
			builder.Set(l.Name, l.Value)
		}
		s.Labels = builder.Labels()
		stored := s.Labels.Hash()
		if known, ok := originals[stored]; ok && known != original {
			return errkind.New(errkind.Invalid, "extra_label gives different series the same labels: %.500s", s.Labels)
		}
		originals[stored] = original
		return cmp.Or(r.Charge(costOriginal), r.AddSample(&s.Sample))
	})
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
