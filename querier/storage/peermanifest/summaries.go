package peermanifest

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

const (
	// maxResponseBytes allows for the summaries of more than 20,000 tenants without deletions.
	maxResponseBytes = 4 << 20
	// maxSummaryBytes limits the share of one tenant.
	maxSummaryBytes = 256 << 10
)

type response []entry

type entry struct {
	Summary json.RawMessage `json:"summary"`
	// Newest is the highest version of which the member has learned.
	Newest uint64 `json:"newest"`
}

// summarize omits the largest summaries first, so that no tenant can displace the others.
func summarize(ctx context.Context, manifests *manifest.Owner) (r response, _ error) {
	for _, id := range manifests.CachedTenants() {
		m := manifests.Summary(id)
		if m == nil {
			continue
		}
		data, err := json.Marshal(m.Summarize())
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
		if len(data) <= maxSummaryBytes {
			r = append(r, entry{data, manifests.NewestVersion(id)})
		}
	}

	// A client can fill the cache with tenants that have no manifest, so these come last.
	slices.SortFunc(r, func(a, b entry) int {
		return cmp.Or(cmp.Compare(min(b.Newest, 1), min(a.Newest, 1)), cmp.Compare(len(a.Summary), len(b.Summary)))
	})
	size := 0
	return slices.DeleteFunc(r, func(e entry) bool {
		size += len(e.Summary)
		return size > maxResponseBytes
	}), nil
}

func (r response) offerTo(manifests *manifest.Owner) error {
	for _, e := range r {
		var m manifest.Manifest
		if err := json.Unmarshal(e.Summary, &m); err != nil {
			return err
		}
		if err := manifests.OfferSummary(&m); err != nil {
			return err
		}
		manifests.NoteVersion(m.Tenant, e.Newest)
	}
	return nil
}
