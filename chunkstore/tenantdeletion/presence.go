package tenantdeletion

import (
	"context"

	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/internal/errkind"
)

// Presence reports whether ingesters may hold samples of a tenant.
type Presence func(ctx context.Context, tenantID string) bool

// ifKnown returns an operation that fails with errkind.NotFound for a tenant without data. A misspelled
// tenant ID must not look like a success.
func (r *Requests) ifKnown(inIngesters Presence, do operation) operation {
	return func(ctx context.Context, tenantID string) (Status, error) {
		// The ingesters come first, because samples move from there to the bucket.
		if inIngesters(ctx, tenantID) {
			return do(ctx, tenantID)
		}
		switch exists, err := layout.HasTenant(ctx, r.bkt, tenantID); {
		case err != nil:
			return Status{}, err
		case !exists:
			return Status{}, errkind.New(errkind.NotFound,
				"unknown tenant %q: it has no samples, rules or Alertmanager configuration", tenantID)
		}
		return do(ctx, tenantID)
	}
}
