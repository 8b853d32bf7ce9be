package api

import (
	"net/http"
	"time"

	"github.com/duramendb/duramen/chunkstore/reader"
)

// Estimate returns how much data a range query would read from blocks, summed over all selectors.
// The query is given by the parameters of r. Samples in ingesters are not counted. The call counts
// toward the limit on concurrent queries.
func (a *API) Estimate(r *http.Request, tenantID string) (reader.Estimate, error) {
	req := a.describeRequest(r, tenantID, "estimate")
	start, end, step := time.UnixMilli(req.Start), time.UnixMilli(req.End),
		time.Duration(max(1, req.Step))*time.Millisecond
	return a.engine.EstimateReads(r.Context(), tenantID, r.Form.Get("query"), start, end, step)
}
