package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

// flushMethod forwards POST /ingester/flush to an ingester.
const flushMethod memberrpc.HTTPMethod = "flush"

// Flush is the response of POST /api/v1/flush.
type Flush struct {
	Ingesters []IngesterFlush `json:"ingesters"`
}

// IngesterFlush is the outcome of a flush on one ingester.
type IngesterFlush struct {
	Member string `json:"member"`
	// Tenants counts the flushed tenants, and Blocks the blocks that the flush has created.
	Tenants int    `json:"tenants"`
	Blocks  int    `json:"blocks"`
	Error   string `json:"error,omitempty"`
}

// ServeFlush serves POST /api/v1/flush. It flushes all ingesters and waits for their uploads. A client behind
// a load balancer cannot address the ingesters itself. The status is 503 if any ingester fails.
func (a *API) ServeFlush(w http.ResponseWriter, r *http.Request) {
	id := r.FormValue("tenant")
	if err := tenant.ValidateID(id); id != "" && err != nil {
		errkind.WriteError(w, err)
		return
	}
	members := []ring.Member{{ID: a.proc.Members.Self()}}
	if snapshot := a.proc.Members.Ring(); snapshot != nil {
		members = snapshot.Recipients(ring.RoleIngester)
	}

	// The timeout of CallAll is too short for an upload.
	all := make([]IngesterFlush, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() { all[i] = a.flush(r.Context(), m, id) })
	}
	calls.Wait()

	switch {
	case len(all) == 0:
		errkind.WriteError(w, errkind.New(errkind.Unavailable, "the ring has no ingester"))
	case slices.ContainsFunc(all, func(f IngesterFlush) bool { return f.Error != "" }):
		errkind.WriteJSON(w, errkind.Unavailable.HTTPStatus(), Flush{all})
	case id != "" && !slices.ContainsFunc(all, func(f IngesterFlush) bool { return f.Tenants > 0 }):
		errkind.WriteError(w, errkind.New(errkind.NotFound, "no ingester has data of tenant %q", id))
	default:
		errkind.WriteJSON(w, http.StatusOK, Flush{all})
	}
}

func (a *API) flush(ctx context.Context, m ring.Member, tenantID string) IngesterFlush {
	var body struct {
		Results []ingester.FlushResult
		Errors  map[string]string
		Error   string
	}
	response, err := flushMethod.Call(ctx, a.proc.Members, m, url.Values{"tenant": {tenantID}, "wait": {"true"}})
	if err == nil && response.Status == http.StatusNotFound && tenantID != "" {
		return IngesterFlush{Member: m.ID} // The ingester is outside the tenant's shard.
	}
	if err != nil {
		return IngesterFlush{Member: m.ID, Error: err.Error()}
	}
	if json.Unmarshal([]byte(response.Body), &body) != nil {
		body.Error = fmt.Sprintf("status %d: %.500s", response.Status, strings.TrimSpace(response.Body))
	}

	f := IngesterFlush{Member: m.ID, Tenants: len(body.Results), Error: body.Error}
	for _, result := range body.Results {
		f.Blocks += len(result.Blocks)
	}
	if failed := slices.Sorted(maps.Keys(body.Errors)); len(failed) > 0 {
		f.Error = fmt.Sprintf("%d tenants failed, including %s: %s", len(failed), failed[0], body.Errors[failed[0]])
	}
	return f
}
