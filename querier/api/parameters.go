package api

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/duramendb/duramen/querier/engine"
)

const (
	// maxFormatOperators is the bound for format_query, whose time grows with the third power.
	maxFormatOperators = 300
	// maxFormBytes bounds a POST form: what net/http reads of one.
	maxFormBytes = 10 << 20
)

// bounded refuses a request to a route whose parameters alone would be too costly, or that the engine cannot carry
// out. The error is the text for the client.
func bounded(w http.ResponseWriter, r *http.Request, route string) error {
	if r.Body != nil {
		r.Body = http.MaxBytesReader(w, r.Body, maxFormBytes)
	}
	// Parameters that cannot be read are passed over, except where Prometheus refuses the request: a deletion without its end
	// would delete more than was asked for.
	err := r.ParseForm()
	if e := r.ParseMultipartForm(maxFormBytes); e != nil && !errors.Is(e, http.ErrNotMultipart) {
		err = errors.Join(err, e)
	}
	if err != nil && (slices.Contains([]string{"series", "delete_series", "rules"}, route) || errors.As(err, new(*http.MaxBytesError))) {
		return fmt.Errorf("read the parameters: %w", err)
	}
	most := engine.MaxOperators
	switch route {
	case "format_query":
		most = maxFormatOperators
	case "query_range":
		// The engine divides by the step in milliseconds.
		if step, err := strconv.ParseFloat(r.Form.Get("step"), 64); err == nil && step > 0 && step < 0.001 {
			return fmt.Errorf("invalid parameter \"step\": %g s is less than a millisecond, the finest step", step)
		}
	case "metric_names":
		if with, err := strconv.ParseBool(r.Form.Get("include_metadata")); err == nil && with {
			return errSearchMetadata
		}
	}
	return engine.CheckExpressions(r.Form.Get("query"), most, append(r.Form["selector"], r.Form["match[]"]...)...)
}
