package replication

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// TestSchedules runs random simulations in which members are slow, fail, hang, restart, reject
// samples, leave and join. It compares every push result with a simple model of the quorum rules
// that sees every response.
func TestSchedules(t *testing.T) {
	var sum summary
	for seed := range testseed.Each(t, 30) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { runSchedule(t, seed, &sum) })
		})
	}
	t.Logf("%+v", sum)
	if testseed.Rounds(30) >= 300 { // Check that the simulations covered all scenarios.
		require.Greater(t, sum.stored, 10_000)
		require.Greater(t, sum.rejected, 300)
		require.Greater(t, sum.unavailable, 50)
		require.Greater(t, sum.retried, 300)
		require.Greater(t, sum.moved, 10)
		require.Greater(t, sum.byReference, 3_000)
		require.Greater(t, sum.stale, 300)
		require.Greater(t, sum.resent, 10)
	}
}

// summary counts the events of all simulations.
type summary struct{ stored, rejected, unavailable, retried, moved, byReference, stale, resent int }

// simulation is a cluster with randomly injected faults, and a model of the expected push results.
type simulation struct {
	*cluster
	t      *testing.T
	rnd    *rand.Rand // guarded by mu
	r      *Replicator
	quorum int

	mu          sync.Mutex
	unique      time.Duration // added to each delay, so that no two responses arrive at the same instant
	modes       map[string]mode
	names       map[issuedRef]string
	pushes      map[int64]*pushModel // last attempt of each push, keyed by the timestamp of its samples
	begun       map[context.Context]*pushModel
	rejectEvery uint64
	sum         *summary
}

// mode describes the behavior of a member. Each field is a percentage of its subrequests.
type mode struct{ fails, appliedButFails, hangs, slow, atOnce int }

// issuedRef identifies a series reference that a member has issued.
type issuedRef struct {
	member           string
	incarnation, ref uint64
}

// pushModel computes the expected result of one push attempt from the quorum rules.
type pushModel struct {
	stale   map[string]bool                     // series whose reference a replica did not know
	samples map[string]map[string]*replicaState // by series, then zone
	outcome map[string]ring.Outcome
	decided time.Time // time at which all samples were decided; zero until then
}

// String lists the undecided series.
func (p *pushModel) String() string {
	var b strings.Builder
	for name, zones := range p.samples {
		if p.outcome[name] == ring.Undecided {
			b.WriteString(name)
			for zone, s := range zones {
				fmt.Fprintf(&b, " %s %+v", zone, *s)
			}
			b.WriteByte('\n')
		}
	}
	return b.String()
}

// replicaState is the state of one sample in one zone.
type replicaState struct {
	inflight         int // number of in-flight subrequests
	stored, rejected bool
}

func newSimulation(t *testing.T, seed uint64, sum *summary) *simulation {
	rnd := rand.New(rand.NewPCG(seed, 5))
	rf := 3
	if rnd.IntN(8) == 0 {
		rf = 1
	}
	zones := []string{"a", "b", "c", "d", "e"}[:[]int{2, 3, 3, 3, 3, 4, 5}[rnd.IntN(7)]]
	c := newCluster(t, rf, rnd.IntN(3)+1, zones...)
	w := &simulation{
		cluster: c,
		t:       t,
		rnd:     rnd,
		r:       newTestReplicator(t, c, testConfig()),
		quorum:  rf/2 + 1,
		modes:   map[string]mode{},
		names:   map[issuedRef]string{},
		pushes:  map[int64]*pushModel{},
		begun:   map[context.Context]*pushModel{},
		sum:     sum,
	}
	if rnd.IntN(3) > 0 {
		w.rejectEvery = uint64(rnd.IntN(30) + 4)
	}
	for id, p := range c.peers {
		w.connect(id, p)
	}
	return w
}

func (w *simulation) connect(id string, p *peer) {
	p.serve = func(ctx context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		w.serve(ctx, id, p, b, done)
	}
	if every := w.rejectEvery; every > 0 {
		p.rejects = func(s string, at int64) bool {
			return uint64(valueOf(fmt.Sprint(id[4:5], s, at/2)))%every == 0
		}
	}
}

// serve responds to a subrequest according to the member's mode, and updates the model.
func (w *simulation) serve(
	ctx context.Context, id string, p *peer, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error),
) {
	series := w.contents(id, b)
	w.mu.Lock()
	push := w.attempt(ctx, series)
	push.recordSend(w, id, series)
	m := w.modes[id]
	n := w.rnd.IntN(100)
	w.unique++
	delay := time.Duration(w.rnd.IntN(40_000))*time.Microsecond + w.unique
	if w.rnd.IntN(100) < m.slow {
		delay += time.Duration(w.rnd.IntN(3000)) * time.Millisecond
	}
	atOnce := w.rnd.IntN(100) < m.atOnce
	w.mu.Unlock()
	respond := func() {
		switch {
		case n < m.fails:
			push.recordFailure(w, id, series)
			done(nil, errkind.New(errkind.Unavailable, "connection refused"))
		case n < m.fails+m.appliedButFails:
			res, err := p.push(b)
			require.NoError(w.t, err)
			w.recordRefs(id, series, res)
			push.recordFailure(w, id, series)
			done(nil, errkind.New(errkind.Unavailable, "connection reset"))
		default:
			res, err := p.push(b)
			require.NoError(w.t, err)
			w.recordRefs(id, series, res)
			push.recordResponse(w, id, series, res)
			done(res, nil)
		}
	}
	if n >= 100-m.hangs {
		at, _ := ctx.Deadline()
		delay = time.Until(at)
		respond = func() {
			push.recordFailure(w, id, series)
			done(nil, errkind.Wrap(errkind.Unavailable, context.DeadlineExceeded))
		}
	}
	if atOnce && n < 100-m.hangs {
		respond()
		return
	}
	go func() {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		<-timer.C
		respond()
	}()
}

// occurrence is a series in a subrequest.
type occurrence struct {
	name string
	at   int64
}

// contents returns the series in a subrequest. It resolves references through w.names, which holds
// every reference ever issued.
func (w *simulation) contents(id string, b *ingesterapi.Batch) (out []occurrence) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f, h := 0, 0
	for _, s := range b.Series {
		o := occurrence{name: s.Labels.String()}
		if s.Ref != 0 {
			o.name = w.names[issuedRef{id, b.TSDBEpoch, s.Ref}]
			require.NotEmpty(w.t, o.name, "reference was never issued")
		}
		for ; f < s.FloatsEnd; f++ {
			o.at = b.Floats[f].T
		}
		for ; h < s.HistogramsEnd; h++ {
			o.at = b.Histograms[h].T
		}
		out = append(out, o)
	}
	return out
}

func (w *simulation) recordRefs(id string, series []occurrence, res *ingesterapi.PushResult) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for j, ref := range res.Refs {
		if ref != 0 {
			w.names[issuedRef{id, res.TSDBEpoch, ref}] = series[j].name
		}
	}
}

func (w *simulation) zoneOf(id string) string { return strings.Split(id, "-")[1] }

// attempt returns the model of the push attempt that a subrequest belongs to. Attempts are
// identified by their context. The caller must hold w.mu.
func (w *simulation) attempt(ctx context.Context, series []occurrence) *pushModel {
	if len(series) == 0 {
		return newPushModel() // An empty probe of a failing member does not affect any sample.
	}
	p := w.begun[ctx]
	if p == nil {
		p = newPushModel()
		w.begun[ctx], w.pushes[series[0].at] = p, p
	}
	return p
}

func newPushModel() *pushModel {
	return &pushModel{
		stale: map[string]bool{}, samples: map[string]map[string]*replicaState{}, outcome: map[string]ring.Outcome{},
	}
}

// state returns the state of a sample in the zone of member id. The caller must hold w.mu.
func (p *pushModel) state(w *simulation, id string, o occurrence) *replicaState {
	zones := p.samples[o.name]
	if zones == nil {
		zones = map[string]*replicaState{}
		p.samples[o.name] = zones
	}
	s := zones[w.zoneOf(id)]
	if s == nil {
		// Responses can arrive before all subrequests are sent. An outcome that was decided without
		// this replica must be recomputed.
		s = &replicaState{}
		zones[w.zoneOf(id)] = s
		p.outcome[o.name], p.decided = ring.Undecided, time.Time{}
	}
	return s
}

func (p *pushModel) recordSend(w *simulation, id string, series []occurrence) {
	for _, o := range series {
		p.state(w, id, o).inflight++
	}
	p.decide(w.quorum)
}

func (p *pushModel) recordFailure(w *simulation, id string, series []occurrence) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, o := range series {
		p.state(w, id, o).inflight--
	}
	p.decide(w.quorum)
}

func (p *pushModel) recordResponse(w *simulation, id string, series []occurrence, res *ingesterapi.PushResult) {
	w.mu.Lock()
	defer w.mu.Unlock()
	results := make([]string, len(series))
	for _, j := range res.Stale {
		results[j] = "stale"
		w.sum.stale++
	}
	for i := range res.Rejected {
		results[res.Rejected[i].Series] = "rejected"
	}
	for j, o := range series {
		s := p.state(w, id, o)
		s.inflight--
		switch results[j] {
		case "stale":
			p.stale[o.name] = p.stale[o.name] || p.decided.IsZero()
		case "rejected":
			s.rejected = true
		default:
			s.stored = true
		}
	}
	p.decide(w.quorum)
}

// decide applies the quorum rules to each sample of a push. A rejected sample can later become
// stored. No other outcome changes once it is decided.
func (p *pushModel) decide(quorum int) {
	if !p.decided.IsZero() {
		return
	}
	all := true
	for name, zones := range p.samples {
		ok, rejected, pending := 0, 0, 0
		for _, s := range zones {
			switch {
			case s.stored:
				ok++
			case s.rejected:
				rejected++
			case s.inflight > 0:
				pending++
			}
		}
		switch {
		case ok >= quorum:
			p.outcome[name] = ring.Stored
		case ok+pending < quorum && ok+rejected >= quorum:
			p.outcome[name] = ring.Rejected
		case p.outcome[name] == ring.Undecided && !p.stale[name]:
			all = false
		}
	}
	if all {
		p.decided = time.Now()
	}
}

// refCache holds the series references that the distributor would have cached.
type refCache struct {
	incarnation uint64
	refs        map[string]uint64
}

func runSchedule(t *testing.T, seed uint64, sum *summary) {
	w := newSimulation(t, seed, sum)
	known := &refCache{refs: map[string]uint64{}}
	var (
		wg      sync.WaitGroup
		sending sync.Mutex
	)
	defer wg.Wait()
	pushes := w.rnd.IntN(8) + 4
	for n := range pushes {
		w.mu.Lock()
		w.change()
		pause := time.Duration(w.rnd.IntN(4)*w.rnd.IntN(400)) * time.Millisecond
		seed := w.rnd.Uint64()
		w.mu.Unlock()
		wg.Go(func() { w.pushOne(rand.New(rand.NewPCG(seed, 6)), int64(n+1), known, &sending) })
		timer := time.NewTimer(pause)
		<-timer.C
	}
	wg.Wait()
	require.NoError(t, w.r.Close())
	synctest.Wait()
	require.Zero(t, w.r.inflight.Load())
	w.requireNoMisroutedSamples()
	for _, p := range w.peers {
		sum.byReference += p.byReference
	}
	sum.retried += int(testutil.ToFloat64(w.r.metrics.retries.WithLabelValues(retryFailed)))
	sum.moved += int(testutil.ToFloat64(w.r.metrics.retries.WithLabelValues(retryMoved)))
}

// change randomly changes the behavior of members and the ring membership. The caller must hold
// w.mu.
func (w *simulation) change() {
	for id, p := range w.peers {
		if w.rnd.IntN(3) == 0 {
			w.modes[id] = mode{}
			switch w.rnd.IntN(9) {
			case 0:
				w.modes[id] = mode{fails: 100}
			case 1:
				w.modes[id] = mode{fails: 40, appliedButFails: 20}
			case 2:
				w.modes[id] = mode{hangs: 100}
			case 3:
				w.modes[id] = mode{slow: 60, fails: 10, hangs: 10}
			case 4:
				w.modes[id] = mode{atOnce: 70}
			}
		}
		switch w.rnd.IntN(12) {
		case 0:
			p.reopen(w.rnd.Uint64() | 1)
		case 1:
			p.dropSeries(uint64(w.rnd.IntN(3) + 1))
		}
	}
	if w.rnd.IntN(4) > 0 {
		return
	}
	at := w.rnd.IntN(len(w.members))
	m := &w.members[at]
	switch w.rnd.IntN(5) {
	case 0:
		m.State, w.modes[m.ID] = ring.ReadOnly, mode{fails: 100}
	case 1:
		m.State, w.modes[m.ID] = ring.Active, mode{}
	case 2:
		added := w.add(m.Zone, len(w.peers)+10)
		w.connect(added.ID, w.peers[added.ID])
	case 3: // a restart
		m.Epoch++
		w.peers[m.ID].reopen(w.rnd.Uint64() | 1)
	case 4: // a new member replaces m, and may reuse its number
		added := w.add(m.Zone, len(w.peers)+10)
		w.connect(added.ID, w.peers[added.ID])
		w.members = slices.Delete(w.members, at, at+1)
	}
	w.rebuildRing()
}

// pushOne pushes a random batch and verifies the result. All samples have the timestamp at, which
// identifies the push.
func (w *simulation) pushOne(rnd *rand.Rand, at int64, known *refCache, sending *sync.Mutex) {
	t := w.t
	b := &ingesterapi.Batch{}
	var names []string
	labeled := rnd.IntN(10) // selects the cached series that are sent with labels anyway
	sending.Lock()
	b.TSDBEpoch = known.incarnation
	for range rnd.IntN(25) + 1 {
		n := rnd.IntN(30)
		l := series(n)
		s := ingesterapi.Series{Labels: l}
		if ref := known.refs[l.String()]; ref != 0 && n%10 != labeled {
			s = ingesterapi.Series{Ref: ref, Labels: labels.EmptyLabels()}
		}
		v := valueOf(l.String())
		for range rnd.IntN(3) + 1 {
			b.Floats = append(b.Floats, ingesterapi.Float{T: at, V: v})
		}
		if rnd.IntN(4) == 0 {
			b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: at, H: &histogram.Histogram{Sum: v}})
		}
		s.FloatsEnd, s.HistogramsEnd = len(b.Floats), len(b.Histograms)
		b.Series = append(b.Series, s)
		names = append(names, l.String())
	}
	sending.Unlock()
	w.mu.Lock()
	w.pushes[at] = newPushModel()
	w.mu.Unlock()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	canceled := rnd.IntN(15) == 0
	if canceled {
		stop := time.AfterFunc(time.Duration(rnd.IntN(50_000))*time.Microsecond+500*time.Nanosecond, cancel)
		defer stop.Stop()
	}
	var res ingesterapi.PushResult
	began := time.Now()
	err := w.r.Push(ctx, "t", b, &res)
	now := time.Now()

	w.mu.Lock()
	defer w.mu.Unlock()
	model := w.pushes[at]
	if err != nil {
		w.sum.unavailable++
		switch {
		case canceled && errkind.Of(err) == errkind.Canceled:
		case strings.Contains(err.Error(), "not enough zones"):
		default:
			require.Equal(t, errkind.Unavailable, errkind.Of(err), err)
			require.Equal(t, 2*time.Second, now.Sub(began), "%s", err)
			require.Zero(t, model.decided, "every sample was decided: %s", err)
		}
		return
	}
	// A series that skipped a failing replica is also stale if the other replicas do not decide it.
	resent := false
	for _, j := range res.Stale {
		if zones := len(model.samples[names[j]]); zones > 0 && !model.stale[names[j]] {
			resent = resent || zones < w.rf
		}
	}
	if resent {
		w.sum.resent++
	} else if len(res.Stale) < len(b.Series) {
		require.Equal(t, now, model.decided, "Push must return when the last sample is decided\n%s", model)
	}
	w.verify(b, names, model, &res)
	sending.Lock()
	defer sending.Unlock()
	if known.incarnation != res.TSDBEpoch {
		known.incarnation, known.refs = res.TSDBEpoch, map[string]uint64{}
	}
	for i, name := range names {
		if res.Refs[i] != 0 {
			known.refs[name] = res.Refs[i]
		} else if b.Series[i].Ref != 0 {
			delete(known.refs, name)
		}
	}
}

// verify compares a push result with the model, and with the samples that the members hold.
func (w *simulation) verify(b *ingesterapi.Batch, names []string, model *pushModel, res *ingesterapi.PushResult) {
	t := w.t
	stale := map[int]bool{}
	for _, j := range res.Stale {
		require.NotZero(t, b.Series[j].Ref)
		stale[j] = true
	}
	wantFloats, wantHistograms, f, h := 0, 0, 0, 0
	rejected := map[int]ingesterapi.Rejection{}
	for i, name := range names {
		s := &b.Series[i]
		floats, histograms := s.FloatsEnd-f, s.HistogramsEnd-h
		f, h = s.FloatsEnd, s.HistogramsEnd
		require.True(t, stale[i] || !model.stale[name], "stale series not reported: %s", name)
		if stale[i] {
			continue
		}
		outcome := model.outcome[name]
		if outcome == ring.Rejected {
			rejected[i] = ingesterapi.Rejection{Floats: floats, Histograms: histograms}
			w.sum.rejected += floats + histograms
			continue
		}
		require.Equal(t, ring.Stored, outcome)
		wantFloats += floats
		wantHistograms += histograms
		w.sum.stored += floats + histograms
		zones := map[string]bool{}
		for id, p := range w.peers {
			at := int64(0)
			if floats > 0 {
				at = b.Floats[f-1].T
			}
			if p.has(name, at) {
				zones[w.zoneOf(id)] = true
			}
		}
		require.GreaterOrEqual(t, len(zones), w.quorum,
			"acknowledged sample is on fewer than a quorum of replicas: %s", name)
	}
	require.Equal(t, wantFloats, res.Floats)
	require.Equal(t, wantHistograms, res.Histograms)
	for _, r := range res.Rejected {
		require.Equal(t, rejected[r.Series].Floats, r.Floats)
		require.Equal(t, rejected[r.Series].Histograms, r.Histograms)
		ok := 0
		for _, zone := range model.samples[names[r.Series]] {
			if zone.stored {
				ok++
			}
		}
		require.Contains(t, r.Detail, fmt.Sprintf("stored_replicas: %d of ", ok))
		delete(rejected, r.Series)
	}
	require.Empty(t, rejected, "rejected by the model but not in the result")
}
