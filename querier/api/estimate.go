package api

import (
	"net/http"
	"time"

	"github.com/duramendb/duramen/chunkstore/reader"
)

// Estimate says what a range query with the parameters of a request would read of blocks, for all its selectors together. What ingesters
// have in memory is not in there. It takes a permit, as the query would.
func (a *API) Estimate(r *http.Request, tenantID string) (reader.Estimate, error) {
	asked := a.asked(r, tenantID, "estimate")
	start, end, step := time.UnixMilli(asked.Start), time.UnixMilli(asked.End), time.Duration(max(1, asked.Step))*time.Millisecond
	return a.engine.EstimateReads(r.Context(), tenantID, r.Form.Get("query"), start, end, step)
}
