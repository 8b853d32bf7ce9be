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
func readFile[T any](n *Node, name string) (v T, err error) {
	path := filepath.Join(n.dir, name)
	err = fsutil.ReadJSON(path, &v)
	if errors.Is(err, fsutil.ErrCorrupt) {
		n.log.Error("corrupt ring state file quarantined, recovering the state from other members", "err", err)
		v, err = *new(T), os.Rename(path, path+".damaged")
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return v, fmt.Errorf("read %s: %w", path, err)
	}
	return v, nil
}

// load reads this ring member's saved state from disk and increases its epoch (restart counter).
func (n *Node) load() error {
	if err := os.MkdirAll(n.dir, 0o755); err != nil {
		return fmt.Errorf("create ring directory: %w", err)
	}

	n.mtx.Lock()
	defer n.mtx.Unlock()
	now := n.now()
	id, err := readFile[identity](n, identityName)
	if err != nil {
		return err
	}
	// The file is missing or belongs to another data directory. Keep only its epoch.
	if id.StorageID != n.instance.StorageID {
		id = identity{StorageID: n.instance.StorageID, Registered: now.UnixMilli(), Epoch: id.Epoch}
	}

	saved, err := readFile[tableFile](n, tableName)
	if err != nil {
		return err
	}
	n.id = id
	ring.Merge(n.table, now, saved.Entries...)
	n.table.Expire(now)
	maps.Copy(n.peers, saved.Peers)
	if _, valid := record.FirstBucket(saved.Cluster); valid {
		n.tableCluster = saved.Cluster
	}
	// An ingester without a stored record must take its cluster from the bucket.
	if rec := n.instance.Record; rec != nil {
		n.tableCluster = rec.Cluster
		n.clusterID.Store(&rec.Cluster)
	} else if !n.isIngester {
		n.clusterID.Store(new(n.tableCluster))
	}
	n.mergeRecord(n.instance.Record)
	n.mergeRecord(saved.Record)

	n.member = ring.Member{
		ID:         n.instance.ID,
		Roles:      n.instance.Roles,
		Zone:       n.instance.Zone,
		Ordinal:    ring.NoOrdinal,
		StorageID:  n.instance.StorageID,
		State:      ring.Joining,
		RunID:      strings.TrimPrefix(n.name, n.instance.ID+runSeparator),
		Registered: id.Registered,
		Version:    n.instance.Version,
	}
	previous, _ := n.table.Get(n.instance.ID)
	n.learnProgress(&previous.Member)
	return n.takeEpoch(previous.Member.Epoch)
}

// takeEpoch saves and then uses a ring.Member.Epoch that exceeds both the argument and every epoch used
// so far. The next entry therefore supersedes the member's earlier entries. The caller must hold n.mtx.
func (n *Node) takeEpoch(above uint64) error {
	next := n.id
	next.Epoch = max(next.Epoch, above) + 1
	if err := fsutil.WriteJSON(filepath.Join(n.dir, identityName), next); err != nil {
		return fmt.Errorf("failed to save the state file of this ring member: %w", err)
	}
	n.id = next
	n.member.Epoch, n.member.Counter = next.Epoch, 0
	return nil
}

// saveTable writes this member's copy of the ring, the cluster ID and the peer addresses to disk.
func (n *Node) saveTable() error {
	n.mtx.Lock()
	n.unsaved, n.unsavedHeartbeats, n.last.save = false, false, n.now()
	file := tableFile{Cluster: n.tableCluster, Record: n.record, Entries: n.table.Entries(), Peers: maps.Clone(n.peers)}
	n.mtx.Unlock()

	if err := fsutil.WriteJSON(filepath.Join(n.dir, tableName), file); err != nil {
		n.mtx.Lock()
		defer n.mtx.Unlock()
		n.unsaved = true
		return fmt.Errorf("failed to save the list of ring members: %w", err)
	}
	return nil
}
