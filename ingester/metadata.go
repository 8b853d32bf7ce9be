package ingester

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

const (
	// maxEntriesPerFamily limits the number of different metadata entries per metric family.
	// Targets with different versions may expose different metadata, and Prometheus returns all
	// variants.
	maxEntriesPerFamily = 4
	// metadataTTL is the age at which a metadata entry is dropped when a different entry for the
	// same family arrives. Remote write 1.0 resends all metadata every minute. Remote write 2.0
	// does not, so the latest entry of a family never expires.
	metadataTTL = time.Hour
)

// metadataStore holds the latest metadata of a tenant's metric families. Metadata is kept only in
// memory, so it is lost on a restart or when the tenant's TSDB is closed. Remote write 1.0 clients
// resend metadata every minute, and 2.0 clients resend it with the next sample of each series.
type metadataStore struct {
	mu       sync.Mutex
	families map[string][]metadataEntry
}

// metadataEntry is one combination of type, help text and unit that was received for a metric
// family. A family can have several entries.
type metadataEntry struct {
	ingesterapi.Metadata
	seenAt int64 // time when it was last received, in milliseconds since the Unix epoch
}

// put stores the given metric metadata and returns the number of dropped entries. An entry is
// dropped if it would raise the number of metric families above the limit. put retains the strings
// in ms, so they must not point into a request buffer.
func (s *metadataStore) put(ms []ingesterapi.Metadata, limit int, now time.Time) (dropped int) {
	if len(ms) == 0 {
		return 0
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.families == nil {
		s.families = make(map[string][]metadataEntry, min(len(ms), limit))
	}

	for _, m := range ms {
		known := s.families[m.Family]
		if known == nil && len(s.families) >= limit {
			dropped++
			continue
		}
		s.families[m.Family] = addMetadataEntry(known, metadataEntry{m, now.UnixMilli()})
	}
	return dropped
}

// addMetadataEntry inserts d at the front of a metric family's list of metadata entries. It removes
// expired entries and returns the updated list.
func addMetadataEntry(known []metadataEntry, d metadataEntry) []metadataEntry {
	if len(known) == 1 && known[0].Metadata == d.Metadata { // This is by far the most common case.
		known[0].seenAt = d.seenAt
		return known
	}

	known = slices.DeleteFunc(known, func(old metadataEntry) bool {
		return old.Metadata == d.Metadata || old.seenAt < d.seenAt-metadataTTL.Milliseconds()
	})
	known = slices.Insert(known, 0, d)
	return known[:min(len(known), maxEntriesPerFamily)]
}

// list returns the metadata of the named metric family. If the name is empty, it returns the
// metadata of all families, sorted by name. Within a family, the latest entry comes first.
func (s *metadataStore) list(family string) []ingesterapi.Metadata {
	s.mu.Lock()
	defer s.mu.Unlock()

	names := []string{family}
	if family == "" {
		names = make([]string, 0, len(s.families))
		for name := range s.families {
			names = append(names, name)
		}
		slices.SortFunc(names, cmp.Compare)
	}

	out := make([]ingesterapi.Metadata, 0, len(names))
	for _, name := range names {
		for _, d := range s.families[name] {
			out = append(out, d.Metadata)
		}
	}
	return out
}

func (s *metadataStore) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.families = nil
}

// Metadata returns the metric metadata that a tenant has sent since its TSDB was last opened. It
// does not open a closed TSDB. If the "family" argument is not empty, only that metric family is
// returned. Results are sorted by family name, with the latest entry of each family first.
//
// Metadata returns an errkind.Unavailable error while the ingester is starting or stopping.
func (i *Ingester) Metadata(_ context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	t, err := i.tenantForRead(tenantID)
	if err != nil || t == nil {
		return nil, err
	}
	return t.metadata.list(family), nil
}
