package membership

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
)

// These ring entries of release 0.1.0 lack the closing brace, so that a test can add fields.
const (
	legacySelf = `{"id":"i","storage_id":"SELF","roles":["ingester"],"zone":"a","replication_factor":3`
	legacyPeer = `{"id":"j","storage_id":"J","roles":["ingester"],"zone":"b","ordinal":2`
)

// legacyDir returns the directory of a ring member of release 0.1.0 that holds samples.
func legacyDir(t *testing.T, entries ...string) *datadir.Dir {
	dir := openDir(t)
	data := strings.ReplaceAll(`{"entries":[`+strings.Join(entries, "},")+`}]}`, "SELF", dir.StorageID())
	require.NoError(t, errors.Join(dir.JoinRing(), os.MkdirAll(dir.RingDir(), 0o755),
		os.MkdirAll(filepath.Join(dir.IngesterDir(), "team"), 0o755),
		os.WriteFile(filepath.Join(dir.RingDir(), "members.json"), []byte(data), 0o600)))
	return dir
}

func TestReadLegacyRing(t *testing.T) {
	peers := []record.Disk{{StorageID: "J", Instance: "j", Zone: "b", Ordinal: 2}}
	for name, c := range map[string]struct {
		self, peer string
		want       *previousRing
	}{
		"hard loss":  {`,"lost_before":1`, "", &previousRing{others: peers, damaged: true}},
		"soft loss":  {`,"lost_before":1,"lost_moment":true`, "", &previousRing{others: peers}},
		"fresh peer": {"", `,"fresh":true`, &previousRing{}},
		"peer left":  {"", `,"state":"LEFT","floor":7`, &previousRing{floor: 7}},
		"tombstone":  {"", `},{"id":"k","forgotten":{"floor":8}`, &previousRing{others: peers, floor: 8}},
		"not joined": {`,"fresh":true`, "", nil},
		"corrupt":    {"", "{", nil},
	} {
		dir := legacyDir(t, legacySelf+c.self, legacyPeer+c.peer)
		if c.want != nil {
			c.want.self = &record.Disk{StorageID: dir.StorageID(), Instance: "i", Zone: "a"}
			c.want.factor = 3
		}
		got, err := readLegacyRing(dir)
		require.NoError(t, err, name)
		require.Equal(t, c.want, got, name)
	}
}

func TestUpgradeCannotChangeFactor(t *testing.T) {
	m := &Membership{process: &process{disk: openDisk(t, legacyDir(t, legacySelf), t.TempDir(), "boot")}}
	m.opts = Options{Instance: "i", Zone: "a", Factor: 3}
	require.NoError(t, m.loadPrevious())
	m.opts.Factor = 5
	require.ErrorContains(t, m.loadPrevious(), "-ring.replication-factor=3")
}

func TestNewReservationRejectsSamplesOfClusterMember(t *testing.T) {
	member := func(hadPeers bool) *datadir.Dir {
		d := openDisk(t, legacyDir(t), t.TempDir(), "boot")
		require.NoError(t, d.update(func(s *diskstate.State) { s.Generation, s.HadPeers = 1, hadPeers }))
		return d.dir
	}
	drained := member(true)
	require.NoError(t, os.RemoveAll(drained.IngesterDir()))
	for i, dir := range []*datadir.Dir{openDir(t), drained, member(false), legacyDir(t, legacySelf)} {
		_, err := NewReservation(dir, nil, discard)
		require.NoError(t, err, i)
		require.False(t, dir.IsInRing(), i)
		require.NoDirExists(t, dir.RingDir(), i)
	}
	for i, dir := range []*datadir.Dir{
		member(true), legacyDir(t), legacyDir(t, legacySelf, legacyPeer), legacyDir(t, legacySelf+`,"floor":1`),
	} {
		_, err := NewReservation(dir, nil, discard)
		require.ErrorContains(t, err, "cannot start as a single node", i)
		require.DirExists(t, dir.RingDir(), i)
	}
}
