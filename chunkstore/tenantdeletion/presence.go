package tenantdeletion

import (
	"context"
	"errors"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// Presence describes where a tenant can have data. Tenants are not registered, so a tenant exists if it has data.
type Presence struct {
	// InIngesters reports whether ingesters may hold samples of the tenant.
	InIngesters func(ctx context.Context, tenantID string) bool
	// Prefixes lists the bucket prefixes that have one directory per tenant, in addition to the root.
	Prefixes []string
}

var errFound = errors.New("object found")

// exists reports whether a tenant has data. It checks the ingesters first, because samples move from there
// to the bucket.
func (p Presence) exists(ctx context.Context, bkt bucket.Bucket, tenantID string) (bool, error) {
	if p.InIngesters(ctx, tenantID) {
		return true, nil
	}
	for _, prefix := range append([]string{""}, p.Prefixes...) {
		err := bkt.List(ctx, prefix+tenantID+"/", true, func(bucket.Object) error { return errFound })
		if errors.Is(err, errFound) {
			return true, nil
		}
		if err != nil {
			return false, errkind.Transient(err)
		}
	}
	return false, nil
}

// ifKnown returns an operation that fails with errkind.NotFound for a tenant without data. A misspelled
// tenant ID must not look like a success.
func (r *Requests) ifKnown(p Presence, do operation) operation {
	return func(ctx context.Context, tenantID string) (Status, error) {
		switch exists, err := p.exists(ctx, r.bkt, tenantID); {
		case err != nil:
			return Status{}, err
		case !exists:
			return Status{}, errkind.New(errkind.NotFound,
				"unknown tenant %q: it has no samples, rules or Alertmanager configuration", tenantID)
		}
		return do(ctx, tenantID)
	}
}
