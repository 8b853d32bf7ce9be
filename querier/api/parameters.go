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
	// maxSearchBatchSize limits the parameter batch_size. The Prometheus search handlers allocate a
	// whole batch, regardless of the number of results.
	maxSearchBatchSize = 10_000
	// MaxFormBytes limits the size of a POST form. It equals the limit of net/http.
	MaxFormBytes = 10 << 20
)

// parseAndCheckForm parses the form of a request. It returns an error if the parameters are too
// large or are not supported. The error message is meant for the client.
func parseAndCheckForm(w http.ResponseWriter, r *http.Request, route string) error {
	if r.Body != nil {
		r.Body = http.MaxBytesReader(w, r.Body, MaxFormBytes)
	}

	// Ignore malformed parameters, except on the routes where Prometheus rejects them. For example,
	// a deletion that lost its end parameter would delete too much.
	err := r.ParseForm()
	if e := r.ParseMultipartForm(MaxFormBytes); e != nil && !errors.Is(e, http.ErrNotMultipart) {
		err = errors.Join(err, e)
	}
	if err != nil && (slices.Contains([]string{"series", "delete_series", "rules"}, route) ||
		errors.As(err, new(*http.MaxBytesError))) {
		return fmt.Errorf("parse request parameters: %w", err)
	}

	if err := checkSearchTerms(r.Form["search[]"]); err != nil {
		return err
	}
	// The Prometheus handlers reject a size that is not a positive integer.
	if size, err := strconv.Atoi(r.Form.Get("batch_size")); err == nil && size > maxSearchBatchSize {
		return fmt.Errorf(`invalid parameter "batch_size": %d exceeds the maximum of %d`, size, maxSearchBatchSize)
	}

	switch route {
	case "query_range":
		// The Prometheus engine divides by the step in milliseconds.
		if step, err := strconv.ParseFloat(r.Form.Get("step"), 64); err == nil && step > 0 && step < 0.001 {
			return fmt.Errorf(`invalid parameter "step": %g s is less than the minimum of 1 ms`, step)
		}
	case "metric_names":
		if include, err := strconv.ParseBool(r.Form.Get("include_metadata")); err == nil && include {
			return errSearchMetadata
		}
	}
	return nil
}

// checkExpressions returns an errkind.Invalid error if the PromQL parameters of a request are too expensive
// to parse. The check is either engine.CheckExpressions, or calls engine.Query.AdmitExpressions.
func checkExpressions(r *http.Request, route string, check func(query string, selectors ...string) error) error {
	query := r.Form.Get("query")
	if route == "format_query" {
		if err := engine.CheckFormatting(query); err != nil {
			return err
		}
	}
	return check(query, slices.Concat(r.Form["selector"], r.Form["match[]"])...)
}
