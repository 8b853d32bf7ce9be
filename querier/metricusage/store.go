package metricusage

import (
	"context"

	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/internal/errkind"
)

// prefix is the prefix of all objects of this package. It is followed by <tenant>/<random name>. It
// cannot collide with a tenant's directory, because it is not a valid tenant ID.
const prefix = "~duramen/queried/"

const (
	formatVersion = 1
	// maxObjectBytes limits an object after decompression. JSON needs up to 6 bytes for one byte.
	maxObjectBytes = 6 * maxHistoryBytes
)

// object is the stored form of a history.
type object struct {
	Version  int           `json:"version"`
	Since    int64         `json:"since"`
	Overflow day           `json:"overflow,omitempty"`
	Corrupt  day           `json:"corrupt,omitempty"`
	Uses     []objectEntry `json:"uses"`
}

// FormatVersion implements objectset.Object.
func (o object) FormatVersion() int { return o.Version }

type objectEntry struct {
	Kind   targetKind `json:"kind,omitempty"`
	Text   string     `json:"text"`
	Day    day        `json:"day"`
	Source Source     `json:"by"`
}

func encode(h *history) object {
	o := object{Version: formatVersion, Since: h.since, Overflow: h.overflow, Corrupt: h.corrupt}
	for t, u := range h.uses {
		o.Uses = append(o.Uses, objectEntry{t.kind, t.text, u.day, u.source})
	}
	return o
}

// decode returns an errkind.Corrupt error for invalid data.
func decode(o object) (*history, error) {
	h := &history{since: o.Since, overflow: o.Overflow, corrupt: o.Corrupt, uses: map[target]use{}}
	for _, e := range o.Uses {
		if e.Kind >= targetKinds {
			return nil, errkind.New(errkind.Corrupt, "invalid entry kind %d", e.Kind)
		}
		h.put(target{e.Kind, e.Text}, use{e.Day, e.Source})
	}
	return h, nil
}

// stored is the union of a tenant's objects.
type stored struct {
	*history
	objectset.Listing
}

// readFunc is objectset.Set.Read or objectset.Set.ReadComplete.
type readFunc func(ctx context.Context, tenantID string, merge func(object) error) (objectset.Listing, error)

// read merges the objects of a tenant that the given function reads.
func (r *Recorder) read(ctx context.Context, tenantID string, read readFunc) (stored, error) {
	all := newHistory()
	listing, err := read(ctx, tenantID, func(o object) error {
		h, err := decode(o)
		if err == nil {
			all.merge(h)
		}
		return err
	})
	if listing.HasCorrupt {
		all.corrupt = max(all.corrupt, dayOf(r.now()))
	}
	return stored{all, listing}, err
}
