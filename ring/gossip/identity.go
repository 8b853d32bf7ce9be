package gossip

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// Names of the files in which an instance saves its gossip state.
const (
	identityName = "identity.json"
	tableName    = "gossip.json"
)

// identity is the state that a member keeps across restarts. It is saved before it is gossiped, so that
// an entry from before a crash cannot replace the current one.
type identity struct {
	StorageID string `json:"storage_id"`
	// Epoch is the highest ring.Member.Epoch used so far.
	Epoch uint64 `json:"epoch"`
	// Registered is the time of the first start with this data directory, in Unix milliseconds.
	Registered int64 `json:"registered"`
}

// tableFile is the on-disk copy of the ring. It preserves addresses, HA leases and the progress of
// rulers if all members are down at once. Queries do not depend on it for complete results.
type tableFile struct {
	// Cluster is the ID of the cluster to which the entries belong.
	Cluster string         `json:"cluster,omitempty"`
	Record  *record.Record `json:"record,omitempty"`
	Entries []ring.Entry   `json:"entries"`
	// Peers maps instance IDs to gossip addresses. They are tried in addition to the join list,
	// which may be unreachable.
	Peers map[string]string `json:"peers,omitempty"`
}

// readFile decodes a JSON file in the member's ring directory. It returns the zero value if the
// file is missing. A corrupt file is renamed and treated as missing, because the other members can
// supply its content.
func readFile[T any](t *memberTable, name string) (v T, err error) {
	path := filepath.Join(t.dir, name)
	err = fsutil.ReadJSON(path, &v)
	if errors.Is(err, fsutil.ErrCorrupt) {
		t.log.Error("corrupt ring state file quarantined, recovering the state from other members", "err", err)
		v, err = *new(T), os.Rename(path, path+".damaged")
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return v, fmt.Errorf("read %s: %w", path, err)
	}
	return v, nil
}

// load reads this ring member's saved state from disk and increases its epoch (restart counter).
func (t *memberTable) load() error {
	if err := os.MkdirAll(t.dir, 0o755); err != nil {
		return fmt.Errorf("create ring directory: %w", err)
	}

	t.mtx.Lock()
	defer t.mtx.Unlock()
	now := t.now()
	id, err := readFile[identity](t, identityName)
	if err != nil {
		return err
	}
	// The file is missing or belongs to another data directory. Keep only its epoch.
	if id.StorageID != t.instance.StorageID {
		id = identity{StorageID: t.instance.StorageID, Registered: now.UnixMilli(), Epoch: id.Epoch}
	}

	saved, err := readFile[tableFile](t, tableName)
	if err != nil {
		return err
	}
	t.id = id
	ring.Merge(t.table, now, saved.Entries...)
	t.table.Expire(now)
	maps.Copy(t.peers, saved.Peers)
	if _, valid := record.FirstBucket(saved.Cluster); valid {
		t.tableCluster = saved.Cluster
	}
	// An ingester without a stored record must take its cluster from the bucket.
	if rec := t.instance.Record; rec != nil {
		t.tableCluster = rec.Cluster
		t.cluster.clusterID.Store(&rec.Cluster)
	} else if !t.isIngester {
		t.cluster.clusterID.Store(new(t.tableCluster))
	}
	t.mergeRecord(t.instance.Record)
	t.mergeRecord(saved.Record)

	t.member = ring.Member{
		ID:         t.instance.ID,
		Roles:      t.instance.Roles,
		Zone:       t.instance.Zone,
		Ordinal:    ring.NoOrdinal,
		StorageID:  t.instance.StorageID,
		State:      ring.Joining,
		RunID:      strings.TrimPrefix(t.network.name, t.instance.ID+runSeparator),
		Registered: id.Registered,
		Version:    t.instance.Version,
	}
	previous, _ := t.table.Get(t.instance.ID)
	t.learnProgress(&previous.Member)
	return t.takeEpoch(previous.Member.Epoch)
}

// takeEpoch saves and then uses a ring.Member.Epoch that exceeds both the argument and every epoch used
// so far. The next entry therefore supersedes the member's earlier entries. The caller must hold t.mtx.
func (t *memberTable) takeEpoch(above uint64) error {
	next := t.id
	next.Epoch = max(next.Epoch, above) + 1
	if err := fsutil.WriteJSON(filepath.Join(t.dir, identityName), next); err != nil {
		return fmt.Errorf("failed to save the state file of this ring member: %w", err)
	}
	t.id = next
	t.member.Epoch, t.member.Counter = next.Epoch, 0
	return nil
}

// saveTable writes this member's copy of the ring, the cluster ID and the peer addresses to disk.
func (t *memberTable) saveTable() error {
	t.mtx.Lock()
	t.unsaved, t.unsavedHeartbeats, t.last.save = false, false, t.now()
	file := tableFile{Cluster: t.tableCluster, Record: t.record, Entries: t.table.Entries(), Peers: maps.Clone(t.peers)}
	t.mtx.Unlock()

	if err := fsutil.WriteJSON(filepath.Join(t.dir, tableName), file); err != nil {
		t.mtx.Lock()
		defer t.mtx.Unlock()
		t.unsaved = true
		return fmt.Errorf("failed to save the list of ring members: %w", err)
	}
	return nil
}

// rememberPeers records the gossip addresses of the current ring members, so that they can be
// reached even if the configured join addresses are out of date.
func (t *memberTable) rememberPeers() {
	members := t.network.nodes.all()
	t.mtx.Lock()
	defer t.mtx.Unlock()
	for _, node := range members {
		id, at := instanceOf(node.Name), node.Address()
		if node.Name == t.network.name || t.peers[id] == at {
			continue
		}
		t.peers[id], t.unsaved = at, true
	}
}

// knownPeers returns the last known gossip address of each ring member, by instance ID.
func (t *memberTable) knownPeers() map[string]string {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	return maps.Clone(t.peers)
}

// lastKnownRelease describes the release of the member at a gossip address from the saved ring.
func (t *memberTable) lastKnownRelease(address string) string {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	for id, at := range t.peers {
		if e, ok := t.table.Get(id); ok && at == address && e.Member.Version != "" {
			return e.Member.Version + " (when it was last seen)"
		}
	}
	return "0.3.0 or earlier"
}
