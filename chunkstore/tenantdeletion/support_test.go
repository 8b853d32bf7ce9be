package tenantdeletion

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture holds a bucket and a manifest Owner that share a fake clock.
type fixture struct {
	t     *testing.T
	at    time.Time
	inner bucket.Bucket
	owner *manifest.Owner
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	w := &fixture{t: t, at: time.UnixMilli(1_700_000_000_000)}
	w.inner = bucket.NewInMemoryWithClock(w.now)
	w.owner = w.newOwner(w.inner)
	return w
}

func (w *fixture) now() time.Time { return w.at }

func (w *fixture) newOwner(bkt bucket.Bucket) *manifest.Owner {
	return manifest.NewOwner(bkt, w.now, slog.New(slog.DiscardHandler), nil)
}

func (w *fixture) put(keys ...string) {
	w.t.Helper()
	for _, key := range keys {
		require.NoError(w.t, w.inner.Put(w.t.Context(), key, strings.NewReader("x"), 1))
	}
}

// ship uploads a block for the tenant and adds it to the manifest.
func (w *fixture) ship(tenantID string, n byte) {
	w.t.Helper()
	id := w.id(n)
	prefix := tenantID + "/" + id.String() + "/"
	w.put(prefix+"chunks/000001", prefix+"index", prefix+"duramen.idx", prefix+"meta.json")
	_, err := w.owner.Add(w.t.Context(), tenantID, manifest.Block{
		ULID: id, MinTime: w.at.UnixMilli() - 1000, MaxTime: w.at.UnixMilli(), Level: 1, SizeBytes: 10,
	})
	require.NoError(w.t, err)
}

func (w *fixture) id(n byte) ulid.ULID {
	var id ulid.ULID
	require.NoError(w.t, id.SetTime(uint64(w.at.UnixMilli()))) //nolint:gosec // positive
	id[15] = n
	return id
}

func (w *fixture) keys(prefix string) []string {
	w.t.Helper()
	var keys []string
	require.NoError(w.t, w.inner.List(w.t.Context(), prefix, true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	}))
	return keys
}

func (w *fixture) manifest(tenantID string) *manifest.Manifest {
	w.t.Helper()
	m, err := w.newOwner(w.inner).Current(w.t.Context(), tenantID)
	require.NoError(w.t, err)
	return m
}

// fill creates every kind of object that a tenant's directory can contain.
func (w *fixture) fill(tenantID string) {
	w.t.Helper()
	w.ship(tenantID, 1)
	w.ship(tenantID, 2)
	other := w.id(3).String()
	w.put(tenantID+"/bucket-index.json.gz", tenantID+"/markers/"+other+"-deletion-mark.json",
		tenantID+"/"+other+"/index", tenantID+"/duramen/quarantine/"+other+".json", LegacyMarkKey(tenantID),
		tenantID+"/something/of/a/peer")
}
