package protocolmodel

const (
	maxDisks = 5
	bucket   = maxDisks // index of the bucket among the witnesses
)

// state is one state of the whole cluster. It has no pointers, so an assignment copies it. Steps
// reset the fields that can no longer have an effect, so that equivalent states are equal.
type state struct {
	record     history
	bucketRuns runTable
	ingesters  [maxDisks]ingester
	sample     sample

	// The numbers of events so far. The configuration bounds them.
	retirements, losses uint8
}

// runTable holds the latest run ID that a witness has stored for each disk, or 0.
type runTable [maxDisks]uint8

type phase uint8

const (
	unused    phase = iota // The disk is empty and has never started.
	legacy                 // The disk was last used by version 0.1.0.
	stopped                // The process is down.
	starting               // The process waits for its witnesses.
	serving                // The process handles requests.
	destroyed              // The disk is permanently lost.
)

// ingester is one disk and the process that uses it.
type ingester struct {
	disk
	process

	backup disk  // copy taken after a clean stop, or the zero value
	stops  uint8 // number of stops so far
}

// disk is the content of a data directory.
type disk struct {
	epoch          epoch // latest stored record
	hasSample      bool
	active         bool // true once the join is complete
	stoppedCleanly bool
	unproven       bool
	startFence     epoch // fence of the current unproven start, once it is recorded
	run            uint8 // ID of the latest run
	witnessedRuns  runTable
}

// process is the state that a stop erases.
type process struct {
	phase         phase
	informedZones set // zones that have stored the record of the join

	previousRun uint8 // ID that the witnesses must confirm during a start

	// The responses of the witnesses during a start.
	responded, confirmed set
}

// sample is the history of the one sample. Only the write and the invariant use it.
type sample struct {
	writeEpoch   epoch // record that the distributor uses
	zones        set   // zones that have responded to the write
	acknowledged bool
	erased       bool // true if a replica was lost in a way that needs no data-loss=accept

	// missedAt is the lowest epoch with which each disk could have returned a proven response
	// without the sample since the acknowledgment. A query calls each disk at a different time, so
	// it can combine any of these responses.
	missedAt [maxDisks]epoch
}

func (d *disk) storeRecord(e epoch) { d.epoch = max(d.epoch, e) }

func (i *ingester) running() bool      { return i.phase == starting || i.phase == serving }
func (i *ingester) servesProven() bool { return i.phase == serving && !i.unproven }

func (i *ingester) becomeUnproven() {
	i.unproven = true
	i.startFence = 0
	i.witnessedRuns = runTable{}
}
