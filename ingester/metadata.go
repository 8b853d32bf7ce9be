package ingester

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// metadataSaveInterval is the time for which a crash can lose changes of metric metadata.
	metadataSaveInterval = 10 * time.Second
	// metadataSaveConcurrency is the number of tenants whose metadata is saved at once.
	metadataSaveConcurrency = 16
)

// Metadata returns the metric metadata that a tenant has sent recently. It reads neither the bucket
// nor a closed TSDB. If the "family" argument is not empty, only that metric family is
// returned. Results are sorted by family name, with the latest entry of each family first.
//
// Metadata returns an errkind.Unavailable error while the ingester is starting or stopping.
func (rd *reader) Metadata(_ context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	t, err := rd.tenants.forRead(tenantID)
	if err != nil || t == nil {
		return nil, err
	}
	return t.metadata.List(family), nil
}

// saveMetadata saves the changed metadata of all tenants that are not marked for deletion. It sends no
// request for a tenant without changes. The next call retries the tenants that failed.
func (m *maintenance) saveMetadata(ctx context.Context) {
	var g errgroup.Group
	g.SetLimit(metadataSaveConcurrency)
	for _, t := range m.ing.tenants.all() {
		entries, changes := t.metadata.Unsaved()
		if entries != nil && m.ing.tenantDeletions.checkNotDeleted(t.id) == nil {
			g.Go(func() error {
				if err := m.storedMetadata.Save(ctx, t.id, entries); err != nil {
					m.ing.metrics.metadataFailures.Inc()
					return fmt.Errorf("tenant %s: %w", t.id, err)
				}
				t.metadata.MarkSaved(changes, m.ing.now())
				return nil
			})
		}
	}

	err := g.Wait()
	m.metadataFailing.Store(err != nil)
	if err != nil {
		m.ing.log.Warn("saving metric metadata failed", "err", err)
	}
}
