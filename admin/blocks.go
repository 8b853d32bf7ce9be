package admin

import (
	"context"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/tenant"
)

// These are the remote calls with which GET /api/v1/blocks collects the state of a tenant's data
// from other instances. Ingesters return the data that they have not uploaded yet, and compactors
// return their compaction state.
const (
	unshippedMethod  memberrpc.Method[string, ingesterapi.Unshipped] = "unshipped"
	compactionMethod memberrpc.Method[string, *compactor.View]       = "compaction"
)

func (a *API) reportUnshipped(_ context.Context, tenantID string) (ingesterapi.Unshipped, error) {
	return a.proc.Ingester.TenantUnshipped(tenantID)
}

func (a *API) reportCompaction(_ context.Context, tenantID string) (*compactor.View, error) {
	return a.proc.Compactor.View(tenantID), nil
}

// IngestersMayHold reports whether an ingester has data of a tenant that is not uploaded yet, or has not
// responded.
func (a *API) IngestersMayHold(ctx context.Context, tenantID string) bool {
	responses, missing := unshippedMethod.CallAll(ctx, a.proc.Members, tenantID, ring.RoleIngester)
	for _, r := range responses {
		if r.Value.Series > 0 || len(r.Value.Blocks) > 0 || len(r.Value.Corrupt) > 0 {
			return true
		}
	}
	return len(missing) > 0
}

// Inventory is the response of GET /api/v1/blocks. It lists a tenant's blocks and the data that
// ingesters have not uploaded yet.
type Inventory struct {
	*compactor.Inventory

	// Missing lists the members whose data is not included, because they did not respond or were
	// removed from the ring with data loss.
	Missing []memberrpc.Unreachable `json:"missing"`
}

// ServeBlocks serves GET /api/v1/blocks. It lists the blocks and the not yet uploaded data of the
// request's tenant. The optional parameters "from" and "to" limit the time range.
func (a *API) ServeBlocks(w http.ResponseWriter, r *http.Request) {
	response, err := a.inventory(r)
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, http.StatusOK, response)
}

func (a *API) inventory(r *http.Request) (*Inventory, error) {
	id, err := tenant.FromContext(r.Context())
	if err != nil {
		return nil, err
	}
	from, err := timeParameter(r, "from", math.MinInt64)
	if err != nil {
		return nil, err
	}
	to, err := timeParameter(r, "to", math.MaxInt64)
	if err != nil {
		return nil, err
	}

	known, missing := a.collectBlockState(r.Context(), id)
	if known.Manifest, err = a.proc.Manifests.Refresh(r.Context(), id); err != nil {
		return nil, err
	}
	known.Now = time.Now()
	return &Inventory{Inventory: compactor.NewInventory(known, from, to), Missing: missing}, nil
}

// collectBlockState collects the status of a tenant's blocks from the cluster. Ingesters report the
// data that they have not uploaded yet, and compactors report the compaction status. The second
// result lists the unreachable instances whose information is missing.
func (a *API) collectBlockState(ctx context.Context, id string) (compactor.InventoryInput, []memberrpc.Unreachable) {
	cluster := a.proc.Cluster
	known := compactor.InventoryInput{DeletionDelay: a.proc.DeletionDelay, Limits: plan.Limits{
		ShippedUpTo:          cluster.ShippedUpTo(),
		OutOfOrderTimeWindow: a.proc.Limits.For(id).OutOfOrderTimeWindow,
		Retention:            a.proc.Limits.For(id).RetentionPeriod,
		RetentionRules:       a.proc.Limits.For(id).RetentionRules,
		RetentionGracePeriod: a.proc.Limits.For(id).RetentionGracePeriod,
		Replicas:             cluster.Replicas(),
		RewriteDelay:         plan.DefaultRewriteDelay,
		Unpack:               a.proc.Limits.For(id).UnpackBlocks,
	}}
	known.Limits.ShardSeries = plan.DefaultShardSeries
	known.Limits.RollupInterval = a.proc.Limits.For(id).RollupInterval
	known.Limits.PackAfter = a.proc.Limits.For(id).PackBlocksAfter

	unshipped, missing := unshippedMethod.CallAll(ctx, a.proc.Members, id, ring.RoleIngester)
	for _, h := range unshipped {
		known.Unshipped = append(known.Unshipped, compactor.IngesterData{Member: h.Member, Unshipped: h.Value})
	}

	views, missingCompactors := compactionMethod.CallAll(ctx, a.proc.Members, id, ring.RoleCompactor)
	for _, v := range views {
		if v.Value != nil {
			known.View = v.Value
		}
	}
	// Only one compactor is responsible for the tenant. If it has responded, unreachable compactors
	// do not matter.
	if known.View == nil {
		missing = append(missing, missingCompactors...)
	}

	if a.proc.Gossip != nil {
		missing = append(missing, abandonedDisks(a.proc.Gossip.Ring().Record())...)
	}
	return known, append([]memberrpc.Unreachable{}, missing...)
}

// abandonedDisks returns the ingesters whose loss an operator has accepted, until the other zones have
// uploaded their replicas.
func abandonedDisks(rec *record.Record) (missing []memberrpc.Unreachable) {
	for _, d := range rec.Disks {
		if d.Abandoned != 0 {
			missing = append(missing, memberrpc.Unreachable{
				Member: d.Instance,
				Zone:   d.Zone,
				Reason: "the ingester was removed from the ring; samples that only it held are lost",
			})
		}
	}
	return missing
}

// timeParameter parses a request parameter as milliseconds since the Unix epoch. It returns
// fallback if the parameter is empty.
func timeParameter(r *http.Request, name string, fallback int64) (int64, error) {
	text := r.FormValue(name)
	if text == "" {
		return fallback, nil
	}
	ms, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, errkind.New(errkind.Invalid,
			"parameter %s is %q; must be milliseconds since the Unix epoch", name, text)
	}
	return ms, nil
}
