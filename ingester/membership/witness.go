package membership

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/diskstate"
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

func (d *Disk) serveWitness(_ context.Context, request witnessRequest) (response witnessResponse, _ error) {
	if request.Witness != d.state.Load().StorageID {
		return response, errors.New("the instance has another disk now")
	}
	if request.Expected != nil {
		replace := func(s *diskstate.State) { s.ReplaceWitnessedRun(request.Disk, *request.Expected, request.Run) }
		if err := d.update(replace); err != nil {
			return response, err
		}
	}

	s := d.state.Load()
	response.Run = s.WitnessedRun(request.Disk)
	if s.Record != nil && s.Record.Epoch > request.Epoch {
		response.Record = s.Record
	}
	return response, nil
}

// witnessClient sends the run ID of this ingester to its witnesses. Only storedRun is safe for concurrent use.
type witnessClient struct {
	*process

	records   *recordClient
	testimony diskstate.Testimony
	storedRun atomic.Pointer[record.StoredRun] // the latest run ID in the bucket
}

// call sends the run ID to the witnesses that lack it, until enough returns true. It returns
// their count for the latest stored record, and the errors of the calls.
func (c *witnessClient) call(ctx context.Context, enough func(diskstate.Tally) bool) (diskstate.Tally, []string) {
	type result struct {
		witness record.Disk
		found   string
		err     error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	t, r := &c.testimony, c.node.Ring()
	zone := c.zone()
	witnesses := diskstate.Witnesses(c.disk.Record(), zone)
	witnesses = slices.DeleteFunc(witnesses, func(w record.Disk) bool { return t.StoredBy(w.StorageID) })
	results := make(chan result)
	for _, w := range witnesses {
		go func() {
			res := result{witness: w}
			if w.StorageID == diskstate.BucketWitness {
				res.found, res.err = c.replaceRunInBucket(ctx, t.Run)
			} else {
				res.found, res.err = c.replaceRunAt(ctx, r.MemberOf(w), t.Run)
			}
			results <- res
		}()
	}

	var failures []string
	for range witnesses {
		res := <-results
		t.Add(res.witness.StorageID, res.found, res.err == nil)
		if res.err != nil {
			failures = append(failures, res.witness.Instance+": "+res.err.Error())
		}
		if enough(t.Count(c.disk.Record(), zone)) {
			cancel()
		}
	}
	slices.Sort(failures)
	return t.Count(c.disk.Record(), zone), failures
}

// replaceRunInBucket stores run, and returns the ID that it has found, even after an error.
func (c *witnessClient) replaceRunInBucket(ctx context.Context, run string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	storageID := c.disk.dir.StorageID()
	found, number, err := recordstore.ReadRun(ctx, c.opts.Bucket, storageID)
	if err != nil {
		return "", err
	}
	if found != run {
		err = recordstore.ReplaceRun(ctx, c.opts.Bucket, storageID, number, run)
		number++
	}
	if err == nil {
		c.storedRun.Store(&record.StoredRun{ID: run, Version: number})
		_, err = c.records.refresh(ctx)
	}
	return found, err
}

// replaceRunAt is like replaceRunInBucket for an ingester.
func (c *witnessClient) replaceRunAt(ctx context.Context, witness ring.Member, run string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s := c.disk.state.Load()
	request := witnessRequest{Witness: witness.StorageID, Disk: s.StorageID, Epoch: s.Record.Epoch, Run: run}
	response, err := witnessMethod.Call(ctx, c.opts.Members, witness, request)
	found := response.Run
	if err == nil && found != run {
		request.Expected = &found
		response, err = witnessMethod.Call(ctx, c.opts.Members, witness, request)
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
		return found, c.records.adopt(rec)
	}
}

// repeatRun sends the ID of the current run to the witnesses again. Only the bucket never forgets it.
// A witness that is unreachable now can at worst make the next start unproven.
func (c *witnessClient) repeatRun(ctx context.Context) {
	s := c.disk.state.Load()
	if s.Self == nil || s.Phase != diskstate.Running {
		return
	}
	inBucket := c.testimony.StoredBy(diskstate.BucketWitness)
	c.testimony = diskstate.NewTestimony(s.Run)
	c.testimony.Add(diskstate.BucketWitness, "", inBucket)
	c.call(ctx, func(diskstate.Tally) bool { return false })
}
