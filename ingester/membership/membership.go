// Package membership runs the membership protocol of an ingester. It joins the record in the bucket,
// proves at each start that the disk is current, uploads samples for the changes of other ingesters, and
// leaves in a scale-down. docs/concepts/membership.md explains the protocol.
//
// This package has the clocks, the goroutines and the I/O. The decisions, and the definitions of the terms, are in
// the packages ring/record and ring/diskstate.
//
// [OpenDisk] loads the local state, with which a [Disk] admits requests. [New] returns a [Membership],
// whose service takes the steps of the protocol. A single node uses a [Reservation] instead.
package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
	"github.com/duramendb/duramen/ring/record"
)

const (
	// tickInterval is the longest time between two checks for work. Changes of the ring trigger a check too.
	tickInterval = time.Second
	// minRetry and maxRetry bound the delay before a step is repeated.
	minRetry, maxRetry = 50 * time.Millisecond, 2 * time.Second
	// pausePerMember limits the steps of a large cluster to 200 per second, because each can read the bucket.
	pausePerMember = 5 * time.Millisecond
	// bucketTimeout limits one read or change of the record, which takes several requests.
	bucketTimeout = time.Minute
	// callTimeout limits one call to another ingester.
	callTimeout = 2 * time.Second
)

// Ingester is the interface through which Membership controls the ingester in the same process. See
// package ingester for the documentation of the methods.
type Ingester interface {
	ShippedUpTo() int64
	SetReadOnly(readOnly bool)
	Unshipped() (tenants []string, pushes int)
	FlushAll(ctx context.Context) error
	UploadAccepted(ctx context.Context, receivesWrites bool, observe func(error)) (floor int64, _ error)
}

// Options holds the dependencies of a Membership. All fields are required.
type Options struct {
	// Instance, Zone and Factor are the configured instance ID, zone and replication factor.
	Instance, Zone string
	Factor         int

	Disk     *Disk
	Ingester Ingester
	Bucket   *identity.Guard
	Node     *gossip.Node
	Peers    *peersync.Syncer
	Members  *memberrpc.Node
	Now      func() time.Time
	Log      *slog.Logger
}

// process holds the dependencies that all parts of a Membership share.
type process struct {
	opts Options
	disk *Disk
	node *gossip.Node
	log  *slog.Logger
	// announce gossips the state and the report of this ingester if they have changed.
	announce func()
}

// zone returns the zone of this disk in the record.
func (p *process) zone() string {
	if self := p.disk.state.Load().Self; self != nil {
		return self.Zone
	}
	return p.opts.Zone
}

// Membership takes the steps of the protocol for one ingester. It is safe for concurrent use.
type Membership struct {
	*process
	*scaleDown

	records   *recordClient
	witnesses *witnessClient
	receipts  *receipt.Sequence
	// previous describes the samples that the disk received without a record, or is nil.
	previous *previousRing

	cancel context.CancelFunc
	loops  sync.WaitGroup
	ready  chan struct{} // closed when the ingester first accepts writes

	// Only the goroutine of takeSteps uses these fields.
	witnessedAt time.Time    // when a majority had first stored the ID of the starting run
	firstEpoch  *uint64      // of the first record that this process has read from the bucket
	joining     *record.Disk // the entry of the last attempt to join, until the first run begins
	registered  bool         // true if that attempt was a registration
	lastPoll    time.Time
	deadSince   map[string]time.Time // by storage ID
	// These fields describe the latest other disk with this instance ID.
	duplicateJoined uint64
	duplicateSeen   time.Time

	uploaded atomic.Pointer[record.Report] // has only the fields about uploads
}

// New returns a Membership and registers its handlers with opts.Members. It returns an error if the
// disk must not be used with the configured instance ID, zone or replication factor.
func New(opts Options) (*Membership, error) {
	p := &process{opts: opts, disk: opts.Disk, node: opts.Node, log: opts.Log}
	records := &recordClient{process: p, shared: &SharedBucketCheck{Bucket: opts.Bucket, Node: opts.Node}}
	m := &Membership{
		process: p, records: records, receipts: newReceipts(opts.Disk.dir, opts.Bucket), ready: make(chan struct{}),
		scaleDown: &scaleDown{process: p, records: records, wake: make(chan struct{}, 1)},
		witnesses: &witnessClient{process: p, records: records},
	}
	p.announce = m.announceChange
	m.uploaded.Store(&record.Report{})
	m.witnesses.storedRun.Store(&record.StoredRun{})
	witnessMethod.Handle(opts.Members, opts.Disk.serveWitness)
	operatorMethod.Handle(opts.Members, memberrpc.HTTPHandler(http.MethodPost, operator{p, records}.ServeHTTP))
	return m, errors.Join(m.checkPosition(m.disk.state.Load().Self), m.loadPrevious(), m.loadPrepared())
}

// Service returns a service whose start blocks until the ingester accepts writes. Start it after the gRPC
// server. Stop it before all other services, because a leaving ingester still serves queries.
func (m *Membership) Service() *service.Service {
	return service.NewService("ingester membership", service.Phases{
		Starting: m.starting, Running: m.publishProgress, Stopping: m.stopping,
	})
}

func (m *Membership) starting(ctx context.Context) error {
	// The loops must outlive ctx, because the ingester leaves the ring while it stops.
	background, cancel := context.WithCancel(context.WithoutCancel(ctx))
	m.cancel = cancel
	for _, loop := range []func(context.Context){m.storeRecords, m.takeSteps, m.uploadForChanges, m.checkReceipts} {
		m.loops.Go(func() { loop(background) })
	}
	select {
	case <-m.ready:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stopped waiting to become ACTIVE (%s): %w", m.node.NotActive(), context.Cause(ctx))
	}
}

func (m *Membership) stopping(error) error {
	left, err := m.leaveIfPrepared()
	m.cancel()
	m.loops.Wait()
	finishReceipts(m.receipts, m.records.shared.findRuns, m.log)
	if left {
		return m.forgetCluster(m.receipts.Path)
	}

	// A witness that has restarted since the last repetition could not confirm this run.
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	m.witnesses.repeatRun(ctx)
	return err
}

// storeRecords syncs each record that the gossip node receives. It never waits for the network.
func (m *Membership) storeRecords(ctx context.Context) {
	for {
		changed := m.node.Changed()
		// A block-level snapshot can have the current counter without the unsynced samples, so the
		// counter also advances without writes.
		err := errors.Join(m.disk.store(m.node.Ring().Record()), m.disk.marker.Advance())
		m.node.SetProblem(gossip.ProblemState, err)
		m.announce()
		if service.WaitOrWake(ctx, tickInterval, changed) != nil {
			return
		}
	}
}

// takeSteps runs all steps that read or change the record in the bucket.
func (m *Membership) takeSteps(ctx context.Context) {
	markReady := sync.OnceFunc(func() { close(m.ready) })
	for retry := minRetry; ; {
		changed := m.node.Changed()
		waiting := m.becomeWritable(ctx)
		m.node.SetProblem(gossip.ProblemInactive, waiting)
		m.announce()
		if waiting == nil {
			markReady()
		}
		err := m.maintain(ctx)

		pause := tickInterval
		if waiting != nil || err != nil {
			pause, retry = retry, min(2*retry, maxRetry)
		} else {
			retry = minRetry
		}
		least := max(minRetry, time.Duration(len(m.node.Ring().All()))*pausePerMember)
		if service.Wait(ctx, least) != nil || service.WaitOrWake(ctx, pause, changed) != nil {
			return
		}
	}
}

// becomeWritable takes steps until the disk accepts writes. An error is the reason why it must wait.
func (m *Membership) becomeWritable(ctx context.Context) (err error) {
	for err == nil && ctx.Err() == nil {
		s := m.disk.state.Load()
		misplaced := m.checkPosition(s.Self)
		inputs := diskstate.Process{Joining: m.joining != nil, Leaving: m.leaving.Load(), Misplaced: misplaced != nil}
		switch s.Next(inputs) {
		case diskstate.Done:
			return nil
		case diskstate.Join:
			err = m.join(ctx)
		case diskstate.BeginFirstRun:
			err = m.beginFirstRun(ctx, s.Record)
		case diskstate.EndDivergence:
			err = m.records.endDivergence(ctx)
		case diskstate.RejectPosition:
			err = misplaced
		case diskstate.AwaitOpenRecord:
			err = s.Record.CheckOpen()
		case diskstate.AwaitRelease:
			err = fmt.Errorf("this disk was removed from the ring, and can join again after its release: %s",
				strings.Join(m.node.Ring().Waits(), ". "))
		case diskstate.ProveStart:
			err = m.proveStart(ctx)
		case diskstate.RecordUnprovenStart:
			err = m.recordUnprovenStart(ctx)
		case diskstate.Introduce:
			err = m.introduce(ctx, s)
		}
	}
	return cmp.Or(err, ctx.Err())
}

func (m *Membership) announceChange() {
	before := m.node.Self()
	after := before
	if m.describe(&after); after.State != before.State || after.Report != before.Report {
		m.node.Update(m.describe)
	}
}

func (m *Membership) describe(self *ring.Member) {
	s := m.disk.state.Load()
	self.State = m.ringState(s)
	// Until the witnesses have stored the run ID, a restore could erase a stored record unnoticed.
	if s.Phase == diskstate.Running && s.Record != nil {
		self.Report = *m.uploaded.Load()
		self.Report.Run, self.Report.Receipt = *m.witnesses.storedRun.Load(), m.receipts.Number()
		self.Report.Stored, self.Report.Active = s.Record.Epoch, s.Active()
	}
}
