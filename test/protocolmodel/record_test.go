package protocolmodel

// epoch is a version of the record. In a field that dates an event, 0 means that the event has not
// happened.
type epoch uint8

// by reports whether the event is part of the record with the given epoch.
func (e epoch) by(version epoch) bool { return e != 0 && e <= version }

// in returns e if the event is part of the record with the given epoch, and 0 otherwise.
func (e epoch) in(version epoch) epoch {
	if e.by(version) {
		return e
	}
	return 0
}

// history represents all versions of the membership record, because it dates each change.
type history struct {
	latest  epoch
	entries [maxDisks]entry
	fence   [maxEpochs]bool

	opened    epoch // first record that a cluster may use for reads and writes
	floor     epoch // first record whose floor is above the sample
	lostRange epoch // first record whose lost range contains the sample

	changeBegan, changeEnded epoch // the two puts of a change of the replication factor
	changeUploads            uploads

	registered set // disks of version 0.1.0 that have started during the migration
}

// maxEpochs bounds the number of puts. A configuration that exceeds it panics.
const maxEpochs = 20

// entry is the history of one disk in the record.
type entry struct {
	joined, retired, released epoch
	abandoned                 epoch // data-loss=accept
	startFence, settled       epoch // latest unproven start

	// The evidence for the second puts. A real record does not contain it. The model keeps evidence
	// even if its source is later rolled back, which is the worst case.
	storedRetirement                set
	retirementUploads, startUploads uploads
}

// uploads lists the disks that have stored a fence, and then uploaded all earlier samples.
type uploads struct {
	disks         set
	includeSample bool
}

// put creates the next version of the record.
func (r *history) put() epoch {
	r.latest++
	return r.latest
}

func (r *history) putFence() epoch {
	r.fence[r.put()] = true
	return r.latest
}

// lastFence returns the latest fence in version e, or 0.
func (r *history) lastFence(e epoch) epoch {
	for e > 0 && !r.fence[e] {
		e--
	}
	return e
}

// members returns the disks in version e, including retired and abandoned disks.
func (r *history) members(e epoch) (disks set) {
	for d := range maxDisks {
		if r.entries[d].joined.by(e) && !r.entries[d].released.by(e) {
			disks.add(d)
		}
	}
	return disks
}

func (r *history) retired(e epoch) (disks set) {
	for d := range maxDisks {
		if r.entries[d].retired.by(e) {
			disks.add(d)
		}
	}
	return disks
}

// upload makes disk d store a fence and upload its samples.
func (s *state) upload(d int, fence epoch, evidence *uploads) {
	s.ingesters[d].storeRecord(fence)
	evidence.disks.add(d)
	if s.ingesters[d].hasSample {
		evidence.includeSample = true
	}
}
