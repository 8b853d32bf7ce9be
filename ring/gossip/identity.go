package gossip

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// Names of the files in which an instance saves its ring state on the local disk.
const (
	identityName  = "member.json"
	tableName     = "members.json"
	heartbeatName = "heartbeat.json"
)

// identity is the state that a ring member keeps on disk across restarts, such as its restart
// counter and any known data loss. Changes must be written to disk before they are gossiped.
// Otherwise the member could reuse a counter value after a crash, and its ring entry from before
// the crash could replace the current one.
type identity struct {
	StorageID string `json:"storage_id"`
	// Epoch is the highest epoch used so far.
	Epoch uint64 `json:"epoch"`
	// Registered is the time of the first start with this data directory, in Unix milliseconds.
	Registered int64 `json:"registered"`
	// Activated is true if this data directory may hold samples, because the member was ACTIVE or
	// was about to be.
	Activated bool `json:"activated"`
	// Served is true if the member has been ACTIVE. Activated is always set first.
	Served bool `json:"served,omitempty"`
	// Claimed is the ordinal (number within the zone) that the ingester chose because its instance
	// ID does not end in a number. It is valid only in ClaimedZone.
	Claimed     *int   `json:"claimed_ordinal,omitempty"`
	ClaimedZone string `json:"claimed_zone,omitempty"`
	// LostBefore and SoftLoss are the values announced in ring.Member. LostEpoch is the last
	// epoch in which a different data directory was seen under this instance ID.
	LostBefore int64  `json:"lost_before,omitempty"`
	SoftLoss   bool   `json:"lost_moment,omitempty"`
	LostEpoch  uint64 `json:"lost_epoch,omitempty"`
	// ClearedEpoch is the last epoch whose samples are known to be in the bucket, or whose loss an
	// operator has accepted.
	ClearedEpoch uint64 `json:"forgiven_epoch,omitempty"`
	// BootID is the boot ID of the machine while the member runs. A clean shutdown clears it.
	BootID string `json:"boot,omitempty"`
	// Runs lists the latest runs since the last detected rollback.
	Runs runHistory `json:"runs,omitempty"`
}

// addLoss records that this ingester may have lost samples from its disk. The "before" argument is
// the upper bound of their timestamps, in Unix milliseconds, or 0 if nothing was lost. The result is a
// soft loss only if all recorded losses are soft.
func (id *identity) addLoss(before int64, soft bool) {
	if before == 0 {
		return
	}
	id.SoftLoss = soft && (id.LostBefore == 0 || id.SoftLoss)
	id.LostBefore = max(id.LostBefore, before)
}

// tableFile is the on-disk copy of the ring. It preserves the following information even if all
// members are down at once:
//   - The disk that each member used, so that a replaced disk is detected.
//   - The time ranges that queries must read from the bucket because an ingester left or crashed.
type tableFile struct {
	// Cluster is the ID of the cluster to which the entries belong.
	Cluster string       `json:"cluster,omitempty"`
	Entries []ring.Entry `json:"entries"`
	// Peers maps instance IDs to gossip addresses. They are tried in addition to the join list,
	// which may be unreachable.
	Peers map[string]string `json:"peers,omitempty"`
	// Replaced holds the undelivered evidence of data loss by instance ID. See Node.noteReplaced.
	Replaced map[string]ring.Entry `json:"replaced,omitempty"`
}

// heartbeat is the on-disk record of an ingester's latest heartbeat. Each heartbeat is written to
// disk before it is gossiped to the ring. If the ring has a newer heartbeat than the disk, the disk
// must therefore have been restored from an old snapshot.
type heartbeat struct {
	RunID   string `json:"life"`
	Epoch   uint64 `json:"epoch"`
	Counter uint64 `json:"counter"`
}

// after reports whether h was announced later than other.
func (h heartbeat) after(other heartbeat) bool {
	return h.Epoch > other.Epoch || h.Epoch == other.Epoch && h.Counter > other.Counter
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

// SavedRing describes the ring in which a data directory was last used.
type SavedRing struct {
	// ReplicationFactor is the factor with which the directory holds samples, or 0 if it holds none.
	ReplicationFactor int
	// OnlyIngester is true if the ring shows no trace of another ingester.
	OnlyIngester bool
}

// ReadSavedRing reads the state files in dir. It returns the zero value if they are missing or unreadable,
// which a Node handles when it starts.
func ReadSavedRing(dir, storageID string) SavedRing {
	var file tableFile
	if fsutil.ReadJSON(filepath.Join(dir, tableName), &file) != nil {
		return SavedRing{}
	}
	saved := SavedRing{OnlyIngester: true}
	for _, e := range file.Entries {
		switch m := &e.Member; {
		case e.Forgotten == nil && !m.Has(ring.RoleIngester):
		case m.StorageID != storageID:
			saved.OnlyIngester = false
		case m.HoldsData():
			saved.ReplicationFactor = m.ReplicationFactor
		}
	}
	return saved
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
		if n.instance.WasInRing { // The file may have recorded a loss.
			id.Activated = true
			id.addLoss(now.Add(tenant.MaxFutureTolerance).UnixMilli(), true)
			n.log.Error("cannot check the ingester's files, acknowledged samples may be lost",
				"reason", filepath.Join(n.dir, identityName)+" is missing or corrupt")
		}
	}

	saved, err := readFile[tableFile](n, tableName)
	if err != nil {
		return err
	}
	n.id, n.knownEpoch = id, id.Epoch
	ring.Merge(n.table, now, saved.Entries...)
	n.table.Expire(now)
	maps.Copy(n.peers, saved.Peers)
	maps.Copy(n.replaced, saved.Replaced)
	if saved.Cluster != "" {
		n.clusterID.Store(&saved.Cluster)
	}
	n.resetIfLeft(now)

	ordinal := ring.NoOrdinal
	if n.isIngester {
		ordinal = OrdinalFromID(n.instance.ID)
	}
	if n.claimsOrdinal && n.id.Claimed != nil && n.id.ClaimedZone == n.instance.Zone {
		ordinal = *n.id.Claimed
	}
	n.member = ring.Member{
		ID:                n.instance.ID,
		Roles:             n.instance.Roles,
		Zone:              n.instance.Zone,
		Ordinal:           ordinal,
		StorageID:         n.instance.StorageID,
		State:             ring.Joining,
		RunID:             strings.TrimPrefix(n.name, n.instance.ID+runSeparator),
		Version:           n.instance.Version,
		Features:          n.instance.Features,
		ReplicationFactor: n.Ring().RF(),
	}
	n.noteUncleanStop()

	var previous ring.Member
	if e, ok := n.table.Get(n.instance.ID); ok {
		previous = e.Member
		n.learnFromOwnEntry(&e)
		n.id.Epoch = max(n.id.Epoch, e.Epoch())
	}
	n.notePreviousRun(&previous)
	return n.takeEpoch(0)
}

// notePreviousRun records the last announcement of the previous run that reached the disk. That is
// either "saved", this instance's entry in the saved table, or a later heartbeat. The caller must
// hold n.mtx.
func (n *Node) notePreviousRun(saved *ring.Member) {
	last, ownDisk := heartbeat{saved.RunID, saved.Epoch, saved.Counter}, saved.StorageID == n.instance.StorageID
	// Without the heartbeat file, rollback detection is only less precise.
	var h heartbeat
	if err := fsutil.ReadJSON(filepath.Join(n.dir, heartbeatName), &h); err == nil && h.after(last) {
		last, ownDisk = h, true
	}

	// The history must have no gaps, because a missing run counts as a rollback. An outdated file
	// must therefore not extend it into the past.
	if ownDisk && (last.Epoch == n.id.Epoch || n.id.Runs.index(last.RunID) >= 0) {
		n.id.Runs = n.id.Runs.with(last)
		n.member.PreviousRunID, n.member.PreviousCounter = last.RunID, last.Counter
	}
}

// noteUncleanStop records a possible loss of unsynced samples if the machine rebooted without a
// clean shutdown of the member, as in a power failure. The caller must hold n.mtx.
func (n *Node) noteUncleanStop() {
	if n.instance.BootID != "" && n.id.BootID != "" && n.id.BootID != n.instance.BootID && n.id.Activated {
		n.id.addLoss(n.now().Add(tenant.MaxFutureTolerance).UnixMilli(), true)
		n.log.Warn(
			"machine crash may have lost unsynced samples; queries read the affected time range from other zones",
			"before", time.UnixMilli(n.id.LostBefore).UTC())
	}
	n.id.BootID = n.instance.BootID
}

// resetIfLeft makes this instance join as a new ring member if it left the ring gracefully before
// it was restarted. Its old position in the ring cannot be reused, because another ingester may
// have taken it. The caller must hold n.mtx.
func (n *Node) resetIfLeft(now time.Time) {
	e, ok := n.table.Get(n.instance.ID)
	if !ok || e.Forgotten != nil || e.Member.State != ring.Left || e.Member.StorageID != n.id.StorageID ||
		e.Member.Epoch != n.id.Epoch {
		return
	}

	n.id.Activated, n.id.Served, n.id.Claimed, n.id.Registered = false, false, nil, now.UnixMilli()
	n.leftCluster = n.Cluster()
	n.clusterID.Store(new(string)) // The member may now join a different cluster.
}

// saveIdentity modifies the state that this ring member keeps across restarts. It applies the
// change function to a copy of the state and writes the copy to disk. If the write fails, the state
// in memory is unchanged. The caller must hold n.mtx.
func (n *Node) saveIdentity(change func(id *identity)) error {
	next := n.id
	change(&next)
	if err := fsutil.WriteJSON(filepath.Join(n.dir, identityName), next); err != nil {
		return fmt.Errorf("failed to save the state file of this ring member: %w", err)
	}
	n.id, n.member.LostBefore, n.member.SoftLoss = next, next.LostBefore, next.SoftLoss
	return nil
}

// takeEpoch increases this member's epoch and saves it to disk before it is used. The epoch is a
// generation number: a ring entry with a higher epoch supersedes the member's earlier entries. The
// new epoch exceeds both the "above" argument and every epoch used so far. The caller must hold
// n.mtx.
func (n *Node) takeEpoch(above uint64) error {
	err := n.saveIdentity(func(id *identity) {
		id.Epoch = max(id.Epoch, n.member.Epoch, above) + 1
		id.Runs = id.Runs.with(heartbeat{RunID: n.member.RunID, Epoch: id.Epoch})
	})
	if err == nil {
		n.member.Epoch, n.member.Counter, n.savedCounter = n.id.Epoch, 0, 0
		n.member.Registered, n.member.Fresh = n.id.Registered, !n.id.Activated
	}
	return err
}

// raiseEpoch raises this instance's epoch (restart counter) above the given value, and gossips the
// updated ring entry. The higher epoch makes other members discard any outdated entry or removal
// record of this instance. The caller must hold n.mtx.
func (n *Node) raiseEpoch(epoch uint64) {
	if n.recordDiskResult(n.takeEpoch(epoch)) {
		n.announce()
	}
}

// recordDiskResult records the outcome of saving this ring member's state to disk. A non-nil err is
// shown to operators until a later save succeeds. It returns true if err is nil. The caller must
// hold n.mtx.
func (n *Node) recordDiskResult(err error) bool {
	problem := ""
	if err != nil {
		problem = err.Error()
	}
	n.setProblem(problemDisk, problem, 0)
	return err == nil
}

// saveTable writes this member's copy of the ring, the cluster ID and the peer addresses to disk.
func (n *Node) saveTable() error {
	n.mtx.Lock()
	n.urgent, n.unsaved, n.unsavedHeartbeats, n.last.save = false, false, false, n.now()
	file := tableFile{
		Cluster: n.Cluster(), Entries: n.table.Entries(), Peers: maps.Clone(n.peers), Replaced: maps.Clone(n.replaced),
	}
	if n.founder {
		file.Cluster = "" // No other member has confirmed the ID, so determine it again at the next start.
	}
	own := n.member
	n.mtx.Unlock()

	err := fsutil.WriteJSON(filepath.Join(n.dir, tableName), file)
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if err != nil {
		n.unsaved = true
		return fmt.Errorf("failed to save the list of ring members: %w", err)
	}
	if n.member.Epoch == own.Epoch {
		n.savedCounter = max(n.savedCounter, own.Counter)
	}
	return nil
}

// heartbeat gossips this member's ring entry again to show that the member is alive. An ingester
// first records the heartbeat on disk.
func (n *Node) heartbeat() {
	n.mtx.Lock()
	next := heartbeat{n.member.RunID, n.member.Epoch, n.member.Counter + 1}
	n.mtx.Unlock()

	var err error
	if n.isIngester {
		if err = fsutil.WriteJSON(filepath.Join(n.dir, heartbeatName), next); err != nil {
			n.log.Error("writing the heartbeat file failed, so this ingester cannot send a new heartbeat to the ring",
				"err", err)
		}
	}

	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.isIngester && err == nil && n.member.Epoch == next.Epoch {
		n.savedCounter = max(n.savedCounter, next.Counter)
	}
	n.announce()
}
