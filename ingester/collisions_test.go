package ingester

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// point adds a series with one sample of the value 1.
func (b *batch) point(name string, t int64, o ingesterapi.Origin) *batch {
	b.floats(named(name), 1, t)
	b.Floats[len(b.Floats)-1].Origin, b.HasOrigins = o, b.HasOrigins || o != 0
	return b
}

// The batches mix new and repeated samples, because Commit does not report which of them it has dropped.
func TestExactlyTheEqualSamplesWithAnotherOriginAreReported(t *testing.T) {
	f, rng := newFixture(t), rand.New(rand.NewPCG(1, 0))
	origins := []ingesterapi.Origin{0, ingesterapi.NewOrigin(1, 0), ingesterapi.NewOrigin(1, 1)}
	stored := map[string]ingesterapi.Origin{}
	for step := range int64(2000) {
		b := new(batch)
		var want, got []int
		for i := range 3 {
			name, at := fmt.Sprint("m", i, "_", step/20), ms(testStart)+step/2-rng.Int64N(1+rng.Int64N(8))
			o, key := origins[rng.IntN(len(origins))], fmt.Sprint(name, "@", at)
			b.point(name, at, o)
			if first, ok := stored[key]; !ok {
				stored[key] = o
			} else if first != o {
				want = append(want, i)
			}
		}

		var r ingesterapi.PushResult
		require.NoError(t, f.send(b, &r))
		for _, rejection := range r.Rejected {
			require.NotZero(t, b.Floats[rejection.Series].Origin, "remote write accepts an equal sample")
			got = append(got, rejection.Series)
		}
		for _, w := range r.Warnings {
			if w.Reason == ingesterapi.WarningUnverifiedRetry {
				got = append(got, w.Series)
			}
		}
		slices.Sort(got)
		require.Equal(t, want, got, "step %d", step)
	}
}

func TestUnsavedStreamsCauseAHealthWarning(t *testing.T) {
	f, t0, o := newFixture(t), ms(testStart), ingesterapi.NewOrigin(1, 0).AsExclusive()
	f.push(new(batch).point("other", t0, 0))
	path := filepath.Join(f.tenants.all()[0].dir, "streams")
	require.NoError(t, os.Mkdir(path, 0o700))
	f.push(new(batch).point("m", t0+1, o))
	require.Error(t, f.CheckStreamFiles())

	require.NoError(t, os.Remove(path))
	f.push(new(batch).point("m", t0+4, o))
	require.FileExists(t, path)
	require.NoError(t, f.CheckStreamFiles())
}

func TestEqualSampleOfRemoteWriteIsFoundInAnySeries(t *testing.T) {
	f, t0, o := newFixture(t), ms(testStart), ingesterapi.NewOrigin(1, 0)
	var r ingesterapi.PushResult
	require.NoError(t, f.send(new(batch).point("new", t0, 0).point("new", t0, o), &r))
	require.Len(t, r.Warnings, 1)

	old := t0 - (61 * time.Minute).Milliseconds() // The head takes only out-of-order samples at this time.
	f.push(new(batch).point("late", old, 0))
	f.push(new(batch).point("late", old-1, o).point("late", old+1, o))
	require.NoError(t, f.send(new(batch).point("late", old, o), &r))
	require.Len(t, r.Warnings, 1)
}
