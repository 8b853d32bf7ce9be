package membership

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/record"
)

// witnessMethod returns the run ID that a witness holds for a disk.
const witnessMethod memberrpc.Method[witnessRequest, witnessResponse] = "witness"

type witnessRequest struct {
	// Witness and Disk are the storage IDs of the intended recipient and of the caller.
	Witness string `json:"witness"`
	Disk    string `json:"disk"`
	Epoch   uint64 `json:"epoch"`
	// If the stored ID equals Expected, the witness first replaces it by Run.
	Expected *string `json:"expected,omitempty"`
	Run      string  `json:"run"`
}

type witnessResponse struct {
	Run string `json:"run"`
	// Record is set if it is newer than the caller's.
	Record *record.Record `json:"record,omitempty"`
}

// bucketWitness stands for the bucket among the storage IDs of the witnesses.
const bucketWitness = ""

func (s *state) witnessed(storageID string) string { return cmp.Or(s.Witnessed[storageID], s.Unknown) }

func (m *Membership) serveWitness(_ context.Context, request witnessRequest) (response witnessResponse, _ error) {
	s, disk := m.disk.state.Load(), request.Disk
	if request.Witness != s.StorageID {
		return response, errors.New("the instance has another disk now")
	}
	if request.Expected != nil {
		if err := m.disk.update(func(s *state) {
			if s.witnessed(disk) == *request.Expected {
				s.replaceWitnessed(disk, request.Run)
			}
		}); err != nil {
			return response, err
		}
		s = m.disk.state.Load()
	}

	response.Run = s.witnessed(disk)
	if s.Record != nil && s.Record.Epoch > request.Epoch {
		response.Record = s.Record
	}
	return response, nil
}

// replaceWitnessed also drops the run IDs of released disks, which bounds the map.
func (s *state) replaceWitnessed(storageID, run string) {
	kept := map[string]string{}
	for _, d := range cmp.Or(s.Record, &record.Record{}).Disks {
		if old, ok := s.Witnessed[d.StorageID]; ok {
			kept[d.StorageID] = old
		}
	}
	kept[storageID] = run
	s.Witnessed = kept
}

// testimony collects the responses of the witnesses to one run. The keys are storage IDs.
type testimony struct {
	run        string
	stoppedRun string // the previous run if it has stopped cleanly, or ""
	// replaced holds the run ID that each witness had before this run.
	replaced map[string]string
	stored   map[string]bool
	// witnessedAt is when a majority had first stored the run ID.
	witnessedAt time.Time
}

func newTestimony(run, stoppedRun string) testimony {
	return testimony{run: run, stoppedRun: stoppedRun, replaced: map[string]string{}, stored: map[string]bool{}}
}

// tally is a count of witnesses.
type tally struct{ total, stored, confirmed int }

func (c tally) witnessed() bool { return c.stored >= record.Majority(c.total) }

func (c tally) proven() bool { return c.confirmed >= record.Majority(c.total) }

// provable reports whether the missing responses could still prove the start.
func (c tally) provable() bool { return c.confirmed+c.total-c.stored >= record.Majority(c.total) }

// count evaluates the responses for the witnesses of a zone.
func (t *testimony) count(rec *record.Record, zone string) (c tally) {
	for _, w := range append(rec.Witnesses(zone), record.Disk{StorageID: bucketWitness}) {
		c.total++
		// Only the bucket can show that a retired witness has not been released and replaced.
		if t.stored[w.StorageID] && (w.Retired == 0 || t.stored[bucketWitness]) {
			c.stored++
			if t.stoppedRun != "" && t.replaced[w.StorageID] == t.stoppedRun {
				c.confirmed++
			}
		}
	}
	return c
}

// callWitnesses sends the run ID to the witnesses that lack it, until enough returns true. It returns
// their count for the latest stored record, and the errors of the calls.
func (m *Membership) callWitnesses(ctx context.Context, enough func(tally) bool) (c tally, failures []string) {
	type result struct {
		witness record.Disk
		found   string
		err     error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	t, r := &m.testimony, m.node.Ring()
	zone := m.zone()
	witnesses := append(m.disk.Record().Witnesses(zone), record.Disk{StorageID: bucketWitness, Instance: "bucket"})
	witnesses = slices.DeleteFunc(witnesses, func(w record.Disk) bool { return t.stored[w.StorageID] })
	results := make(chan result)
	for _, w := range witnesses {
		go func() {
			res := result{witness: w}
			if w.StorageID == bucketWitness {
				res.found, res.err = m.replaceRunInBucket(ctx, t.run)
			} else {
				res.found, res.err = m.replaceRunAt(ctx, r.MemberOf(w), t.run)
			}
			results <- res
		}()
	}

	for range witnesses {
		res := <-results
		// After a lost response, the next call finds this run.
		if res.found != "" && res.found != t.run {
			t.replaced[res.witness.StorageID] = res.found
		}
		if t.stored[res.witness.StorageID] = res.err == nil; res.err != nil {
			failures = append(failures, res.witness.Instance+": "+res.err.Error())
		}
		if enough(t.count(m.disk.Record(), zone)) {
			cancel()
		}
	}
	slices.Sort(failures)
	return t.count(m.disk.Record(), zone), failures
}

// zone returns the zone of this disk in the record.
func (m *Membership) zone() string {
	if self := m.disk.state.Load().self; self != nil {
		return self.Zone
	}
	return m.opts.Zone
}

// replaceRunInBucket stores run, and returns the ID that it has found, even after an error.
func (m *Membership) replaceRunInBucket(ctx context.Context, run string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	storageID := m.disk.dir.StorageID()
	found, number, err := recordstore.ReadRun(ctx, m.opts.Bucket, storageID)
	if err != nil {
		return "", err
	}
	if found != run {
		err = recordstore.ReplaceRun(ctx, m.opts.Bucket, storageID, number, run)
		number++
	}
	if err == nil {
		m.storedRun.Store(&record.StoredRun{ID: run, Version: number})
		_, err = m.refresh(ctx)
	}
	return found, err
}

// replaceRunAt is like replaceRunInBucket for an ingester.
func (m *Membership) replaceRunAt(ctx context.Context, witness ring.Member, run string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s := m.disk.state.Load()
	request := witnessRequest{Witness: witness.StorageID, Disk: s.StorageID, Epoch: s.Record.Epoch, Run: run}
	response, err := witnessMethod.Call(ctx, m.opts.Members, witness, request)
	found := response.Run
	if err == nil && found != run {
		request.Expected = &found
		response, err = witnessMethod.Call(ctx, m.opts.Members, witness, request)
	}

	switch rec := response.Record; {
	case err != nil:
		return found, err
	case response.Run != run:
		return found, errors.New("the stored run ID has changed")
	case rec == nil:
		return found, nil
	case rec.Cluster != s.Record.Cluster || rec.Validate() != nil:
		return found, errors.New("the ingester has the record of another cluster")
	default:
		return found, m.adopt(rec)
	}
}

// repeatRun sends the ID of the current run to the witnesses again. Only the bucket never forgets it.
// A witness that is unreachable now can at worst make the next start unproven.
func (m *Membership) repeatRun(ctx context.Context) {
	s := m.disk.state.Load()
	if s.self == nil || s.Phase != running {
		return
	}
	inBucket := m.testimony.stored[bucketWitness]
	m.testimony = newTestimony(s.Run, "")
	m.testimony.stored[bucketWitness] = inBucket
	m.callWitnesses(ctx, func(tally) bool { return false })
}
