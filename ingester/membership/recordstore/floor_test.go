package recordstore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/faultbucket"
)

// Each request of the first update fails in turn.
func TestMissingUploadsBecomeLostRange(t *testing.T) {
	unchanged := func(*record.Record) error { return ErrUnchanged }
	for name, change := range map[string]func(*record.Record) error{
		"no change":  unchanged,
		"new floor":  func(next *record.Record) error { next.RaiseFloor(200); return nil },
		"new bucket": func(next *record.Record) error { next.Bucket = "new"; return nil },
	} {
		for failing := range 20 {
			requests := 0
			bkt, known := bucket.NewInMemory(), recordAt(5)
			known.RaiseFloor(100)
			faulty := faultbucket.New(t, bkt, func(faultbucket.Op) faultbucket.Fault {
				if requests++; requests == failing {
					return faultbucket.Before
				}
				return faultbucket.None
			}).AllowUnusedPlans()
			_, _ = Update(t.Context(), faulty, known, change)

			rec, err := Update(t.Context(), bkt, known, change)
			require.NoError(t, err)
			require.Equal(t, name != "new bucket", rec.Lost.Overlaps(99, 99), "%s, request %d", name, failing)
			again, err := Update(t.Context(), bkt, rec, unchanged)
			require.NoError(t, err)
			require.Equal(t, rec, again, "%s, request %d", name, failing)
		}
	}
}
