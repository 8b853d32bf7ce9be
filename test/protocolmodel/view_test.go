package protocolmodel

import (
	"cmp"
	"slices"

	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
)

// This file converts between the compact state of the model and the types of the product.

// aboveSample is a time after the sample. A floor of 0 is below the sample.
const aboveSample = 1

// view is one version of the record in the type of the product. The search reaches it in many states, so it
// caches the results of the product's functions.
type view struct {
	*record.Record

	open      bool
	witnesses [maxDisks]set

	replicas, writeQuorum int
	// readZones holds the disks of each zone that can count for a complete result.
	readZones  []set
	readQuorum int

	results map[call]any
}

// version is the part of a history that determines a view.
type version struct {
	epoch, fence, factorFence epoch
	factor, previousFactor    uint8
	open                      bool
	unproven, unregistered    set
	disks                     [maxDisks]struct{ joined, retired, abandoned, started epoch }
}

// viewCache finds the views of a history, which are indexed by epoch.
type viewCache struct {
	byVersion map[version]*view
	byHistory map[history]*[maxEpochs]*view

	recent      history
	recentViews *[maxEpochs]*view
}

// maxCachedHistories keeps viewCache.byHistory small enough for the CPU cache.
const maxCachedHistories = 4096

// call identifies a function of the product, and its arguments apart from the record.
type call struct {
	function function
	disk     uint8
	joined   epoch
	a, b     set
	flag     bool
}

type function uint8

const (
	callJoin function = iota
	callCheckIntroduced
	callRetire
	callAbandon
	callRelease
	callMarkUnproven
	callSettle
	callEndFactorChange
	callRegister
	callEndMigration
	callReserve
	callCount
)

// cached returns the result of compute, which must depend only on v and c.
func cached[T any](v *view, c call, compute func() T) T {
	result, ok := v.results[c]
	if !ok {
		result = compute()
		v.results[c] = result
	}
	return result.(T)
}

// next returns the successor that change makes of the record, or nil if change returns false.
func (v *view) next(c call, change func(next *record.Record) bool) *record.Record {
	return cached(v, c, func() *record.Record {
		if next := v.Next(); change(next) {
			return next
		}
		return nil
	})
}

// storageID is also the instance ID of disk d.
func storageID(d int) string {
	if d == bucket {
		return diskstate.BucketWitness
	}
	return "01234"[d : d+1]
}

func indexOf(storageID string) int {
	if storageID == diskstate.BucketWitness {
		return bucket
	}
	return int(storageID[0] - '0')
}

func (m *model) position(d int) record.Disk {
	return record.Disk{StorageID: storageID(d), Instance: storageID(d), Zone: m.zones[d : d+1], Ordinal: d}
}

func (m *model) latest(s *state) *view { return m.view(s, s.record.latest) }

// view returns version e of the record.
func (m *model) view(s *state, e epoch) *view {
	c := &m.cache
	if c.recentViews == nil || c.recent != s.record { // Consecutive calls mostly have the same history.
		if c.recent, c.recentViews = s.record, c.byHistory[s.record]; c.recentViews == nil {
			if len(c.byHistory) == maxCachedHistories {
				clear(c.byHistory)
			}
			c.recentViews = new([maxEpochs]*view)
			c.byHistory[s.record] = c.recentViews
		}
	}
	if c.recentViews[e] == nil {
		key := m.version(&s.record, e)
		if c.byVersion[key] == nil {
			c.byVersion[key] = m.newView(key)
		}
		c.recentViews[e] = c.byVersion[key]
	}
	return c.recentViews[e]
}

func (m *model) version(r *history, e epoch) version {
	v := version{epoch: e, fence: r.lastFence(e), open: r.opened.by(e)}
	v.factor, v.previousFactor = m.factors(r, e)
	if v.previousFactor != 0 {
		v.factorFence = r.changeBegan.in(e)
	}
	for d := range r.members(e).all {
		entry, disk := &r.entries[d], &v.disks[d]
		disk.joined, disk.started = entry.joined, entry.startFence.in(e)
		disk.retired, disk.abandoned = entry.retired.in(e), entry.abandoned.in(e)
		if disk.started != 0 && !entry.settled.by(e) {
			v.unproven.add(d)
		}
		if r.opened == 0 && !r.registered.has(d) {
			v.unregistered.add(d)
		}
	}
	return v
}

// newView omits the floor and the lost range, so that commit can detect a new one.
func (m *model) newView(key version) *view {
	rec := &record.Record{
		Epoch: uint64(key.epoch), Fence: uint64(key.fence), Phase: record.Reserved,
		Factor: int(key.factor), PreviousFactor: int(key.previousFactor), FactorFence: uint64(key.factorFence),
	}
	if key.open {
		rec.Phase = record.Open
	} else if m.origin == stoppedLegacyCluster && key.epoch > 0 {
		rec.Phase = record.Migrating
	}
	for d, dates := range key.disks {
		if dates.joined != 0 {
			disk := m.position(d)
			disk.Joined, disk.Started = uint64(dates.joined), uint64(dates.started)
			disk.Retired, disk.Abandoned = uint64(dates.retired), uint64(dates.abandoned)
			disk.Unproven, disk.Unregistered = key.unproven.has(d), key.unregistered.has(d)
			rec.Disks = append(rec.Disks, disk)
		}
	}
	slices.SortStableFunc(rec.Disks, func(a, b record.Disk) int { return cmp.Compare(a.Joined, b.Joined) })

	v := &view{Record: rec, open: rec.CheckOpen() == nil, results: map[call]any{}}
	for d := range len(m.zones) {
		for _, w := range diskstate.Witnesses(rec, m.position(d).Zone) {
			v.witnesses[d].add(indexOf(w.StorageID))
		}
	}
	m.setQuorums(v)
	return v
}

// commit adds next to the history. The product has derived it from the latest version. A conditional put is
// atomic, so it is one step. The caller must date a change of the phase or of the replication factor.
func (s *state) commit(next *record.Record) epoch {
	r := &s.record
	released, e := r.members(r.latest), r.put()
	r.fence[e] = next.Fence == next.Epoch
	if next.Floor >= aboveSample && r.floor == 0 {
		r.floor = e
	}

	for _, disk := range next.Disks {
		d := indexOf(disk.StorageID)
		released &^= 1 << d
		entry := &r.entries[d]
		entry.joined, entry.retired, entry.abandoned = epoch(disk.Joined), epoch(disk.Retired), epoch(disk.Abandoned)
		entry.startFence = epoch(disk.Started)
		switch {
		case disk.Started == next.Epoch: // This start supersedes any earlier start of the disk.
			entry.settled, entry.startUploads = 0, uploads{}
		case disk.Started != 0 && !disk.Unproven && entry.settled == 0:
			entry.settled, entry.startUploads = e, uploads{}
		}
	}
	for d := range released.all {
		old := r.entries[d]
		r.entries[d] = entry{
			joined: old.joined, retired: cmp.Or(old.retired, e), released: e, abandoned: old.abandoned,
			startFence: old.startFence, settled: old.settled,
		}
	}
	return e
}

// diskState returns the state of serving disk d, after it has stored the record v. The model has no generations,
// so the disk always has the generation of its entry.
func (s *state) diskState(d int, v *view) (disk diskstate.State) {
	disk.StorageID, disk.Phase = storageID(d), diskstate.Running
	disk.SetRecord(v.Record)
	i := &s.ingesters[d]
	if i.unproven && i.startFence == 0 {
		disk.Unproven = "rolled back"
	}
	if disk.Self != nil {
		disk.Generation = disk.Self.Generation()
		if i.active {
			disk.Introduced = disk.Self.Joined
		}
	}
	return disk
}

// floor returns a time after the uploaded samples. The model also uses it as the current time.
func (u uploads) floor() int64 {
	if u.includeSample {
		return aboveSample
	}
	return 0
}

// reports returns the reports of the disks that have uploaded for a fence.
func (u uploads) reports(fence uint64) record.Reports {
	reports := record.Reports{}
	for d := range u.disks.all {
		reports[storageID(d)] = record.Report{Stored: fence}.AfterUpload(fence, false, u.floor(), 0)
	}
	return reports
}

// awaited returns the disks whose reports do not satisfy the required uploads.
func (v *view) awaited(required record.Uploads, report record.Report) (disks set) {
	for _, d := range v.Disks {
		if required.Awaits(d, report) {
			disks.add(indexOf(d.StorageID))
		}
	}
	return disks
}

// evidence returns u. If the safeguard is disabled, it claims that all disks have uploaded.
func (m *model) evidence(u uploads, g safeguard) uploads {
	if !m.enforces(g) {
		u.disks = 1<<maxDisks - 1
	}
	return u
}
