package api

import (
	"net/http"
	"time"

	"github.com/duramendb/duramen/chunkstore/reader"
)

// Estimate returns how much the range query in the parameters of r would read from blocks, summed
// over all selectors. It does not count the samples in ingesters. It takes a concurrency slot, as
// the query would.
func (a *API) Estimate(r *http.Request, tenantID string) (reader.Estimate, error) {
	req := a.describeRequest(r, tenantID, "estimate")
	start, end, step := time.UnixMilli(req.Start), time.UnixMilli(req.End),
		time.Duration(max(1, req.Step))*time.Millisecond
	return a.engine.EstimateReads(r.Context(), tenantID, r.Form.Get("query"), start, end, step)
}
