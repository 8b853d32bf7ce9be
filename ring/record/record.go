// Package record defines the membership record, which lists the disks that may hold acknowledged samples
// that are not in the bucket. It contains the rules for changing the record, as functions without I/O.
// docs/concepts/membership.md explains the protocol.
//
// A disk is the data directory of an ingester. An epoch is a version of the record. A fence is an epoch
// after which ingesters reject writes that were routed with an earlier epoch. The peers of a disk are the
// disks of the other zones.
//
// A disk is unproven if it may lack samples that it has accepted. Its start settles when its peers have
// uploaded their samples. A retired disk receives no writes, and is released (removed from the record) when
// its samples are in the bucket. An abandoned disk is a retired disk whose loss an operator has accepted.
//
// Times are in milliseconds since the Unix epoch. In a field that dates an event by its epoch, 0 means
// that the event has not happened.
package record

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	// MaxFactor is the highest replication factor.
	MaxFactor = 9
	// MaxOrdinal is the highest ordinal. The limit keeps a mistyped number in an instance ID from being used.
	MaxOrdinal = 1<<16 - 1
)

// Phase determines whether a cluster may use a record.
type Phase string

// The phases of a record.
const (
	// Open allows reads, writes and joins.
	Open Phase = "open"
	// Reserved means that a single node, or a cluster that writes no record, uses the bucket.
	Reserved Phase = "reserved"
	// Migrating means that the disks of that node or cluster are registering.
	Migrating Phase = "migrating"
)

// Record is one version of the membership record. A shared Record must not be modified. To change it,
// call the modifying methods on the result of Next.
type Record struct {
	// Cluster is a result of NewClusterID. It is the same in all epochs.
	Cluster string `json:"cluster"`
	Epoch   uint64 `json:"epoch"`
	// Bucket is the identity of the bucket that all members must use.
	Bucket string `json:"bucket"`
	Phase  Phase  `json:"phase"`
	// Fence is the latest fence.
	Fence uint64 `json:"fence,omitempty"`

	// Factor is the replication factor. During a change, PreviousFactor is the factor of the samples
	// that were written before FactorFence.
	Factor         int    `json:"replication_factor"`
	PreviousFactor int    `json:"previous_factor,omitempty"`
	FactorFence    uint64 `json:"factor_fence,omitempty"`

	// Floor is the time before which queries must read the bucket. FloorEpoch is the latest epoch that
	// relies on new uploads, even if their samples did not raise Floor.
	Floor      int64  `json:"floor,omitempty"`
	FloorEpoch uint64 `json:"floor_epoch,omitempty"`
	// Lost covers the samples that may have lost all their replicas.
	Lost Range `json:"lost_range,omitzero"`

	// Disks is sorted from oldest to newest.
	Disks []Disk `json:"disks"`
}

// Disk is the entry of one data directory.
type Disk struct {
	StorageID string `json:"storage_id"`
	Instance  string `json:"instance"`
	// Zone is the configured zone or, if Virtual is set, a result of VirtualZone.
	Zone    string `json:"zone"`
	Virtual bool   `json:"virtual_zone,omitempty"`
	Ordinal int    `json:"ordinal"`
	// Unregistered is true until the disk has started as a member. It is set only before the record is open.
	Unregistered bool `json:"unregistered,omitempty"`

	Joined    uint64 `json:"joined"`
	Retired   uint64 `json:"retired,omitempty"`
	Abandoned uint64 `json:"abandoned,omitempty"`
	// Started is the fence of the latest unproven start. Unproven is true until that start has settled.
	Started  uint64 `json:"unproven_start,omitempty"`
	Unproven bool   `json:"unproven,omitempty"`
	// Damaged is true if an unproven disk has found corrupt or missing files.
	Damaged bool `json:"damaged,omitempty"`
}

// Generation returns the epoch since which the disk has kept all samples that it has accepted. A copy
// of the disk with another generation must not serve requests.
func (d Disk) Generation() uint64 { return max(d.Joined, d.Started) }

// ConfiguredZone returns the setting ring.instance_zone of the disk's ingester.
func (d Disk) ConfiguredZone() string {
	if d.Virtual {
		return ""
	}
	return d.Zone
}

// VirtualZone returns the zone of an ingester that has no configured zone.
func VirtualZone(ordinal, factor int) string { return "virtual-" + strconv.Itoa(ordinal%factor) }

// NewClusterID returns the ID of a new cluster. The suffix must be random, because a restored bucket
// has the same identity but a new sequence of records.
func NewClusterID(bucketID, suffix string) string { return bucketID + "/" + suffix }

// FirstBucket returns the identity of the bucket in which a cluster was founded. It returns false
// unless cluster is a result of NewClusterID.
func FirstBucket(cluster string) (string, bool) {
	bucketID, _, ok := strings.Cut(cluster, "/")
	return bucketID, ok
}

// Next returns a copy of r with the next epoch.
func (r *Record) Next() *Record {
	next := *r
	next.Epoch++
	next.Disks = slices.Clone(r.Disks)
	return &next
}

// Find returns the disk with the given storage ID, or nil. The result points into r, which may be nil.
func (r *Record) Find(storageID string) *Disk {
	if r == nil {
		return nil
	}
	return r.first(func(d Disk) bool { return d.StorageID == storageID })
}

// Holder returns the disk of an instance that is not retired, or nil.
func (r *Record) Holder(instance string) *Disk {
	return r.first(func(d Disk) bool { return d.Instance == instance && d.Retired == 0 })
}

func (r *Record) first(matches func(Disk) bool) *Disk {
	if i := slices.IndexFunc(r.Disks, matches); i >= 0 {
		return &r.Disks[i]
	}
	return nil
}

// countZones returns the number of zones that have a matching disk.
func (r *Record) countZones(matches func(Disk) bool) int {
	zones := map[string]bool{}
	for _, d := range r.Disks {
		if matches(d) {
			zones[d.Zone] = true
		}
	}
	return len(zones)
}

// Witnesses returns the oldest disk that is not abandoned in each zone other than the given one.
func (r *Record) Witnesses(zone string) (witnesses []Disk) {
	seen := map[string]bool{zone: true}
	for _, d := range r.Disks {
		if d.Abandoned == 0 && !seen[d.Zone] {
			seen[d.Zone] = true
			witnesses = append(witnesses, d)
		}
	}
	return witnesses
}

// RaiseFloor makes queries read the samples before floor from the bucket, with a current list of blocks.
func (r *Record) RaiseFloor(floor int64) {
	r.Floor = max(r.Floor, floor)
	r.FloorEpoch = r.Epoch
}

// Validate returns an error if a decoded record has values that no member writes.
func (r *Record) Validate() error {
	if r.Cluster == "" || r.Epoch == 0 || r.Fence > r.Epoch {
		return errors.New("membership record has an invalid cluster ID or epoch")
	}
	for _, factor := range r.factors() {
		if factor < 1 || factor > MaxFactor {
			return fmt.Errorf("membership record has the invalid replication factor %d", factor)
		}
	}
	for _, d := range r.Disks {
		if d.StorageID == "" || d.Instance == "" || d.Ordinal < 0 || d.Ordinal > MaxOrdinal {
			return fmt.Errorf("membership record has an invalid entry for the instance %.300q", d.Instance)
		}
	}
	return nil
}
