package exposition

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// maxExtraLabels limits the parameter extra_label, because its cost per sample is quadratic.
const maxExtraLabels = 64

// ImportHandler returns the handler of /api/v1/import/prometheus. It responds with 204 if all samples
// were stored. Samples without a timestamp get the time of arrival. Each parameter
// extra_label=name=value sets a label on all series.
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
	extra, err := extraLabels(req.URL.RawQuery)
	if err != nil {
		return err
	}

	builder := labels.NewBuilder(labels.EmptyLabels())
	return Parse(in.Body, req.Header.Get("Content-Type"), r, func(s *Sample) error {
		if !s.HasTimestamp {
			s.T = in.Now.UnixMilli()
		}
		if len(extra) > 0 {
			builder.Reset(s.Labels)
			for _, l := range extra {
				builder.Set(l.Name, l.Value)
			}
			s.Labels = builder.Labels()
		}
		return r.AddSample(&s.Sample)
	})
}

// extraLabels returns the labels of the parameter extra_label. It reads only the URL, because
// http.Request.ParseForm would consume a body that has the content type of a form.
func extraLabels(rawQuery string) ([]labels.Label, error) {
	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return nil, errkind.New(errkind.Invalid, "parse URL parameters: %w", err)
	}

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
