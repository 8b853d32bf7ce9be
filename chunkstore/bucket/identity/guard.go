// Package identity keeps a process from using another bucket than before. Each bucket has a small object with a random ID, and
// Guard rejects a bucket with another ID or with none. Where a process stores the ID, and which one its cluster uses, is passed
// in. Read package bucket next for what a bucket is.
package identity

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/semaphore"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// checkTimeout ends a check of the identity, so that one that hangs does not keep others from checking.
const checkTimeout = 10 * time.Second

// ErrRefused means that the bucket is not the one that this process, or its cluster, has used before. Nothing was asked of it
// but its identity. The text says what to do.
var ErrRefused = errors.New("this is not the bucket that was used before")

// Config says what a process knows of its bucket.
type Config struct {
	// Known is the identity that this process has stored before it was restarted, "" for none.
	Known string
	// Remember stores an identity durably; "" removes it. nil: this process stores none, and follows its cluster.
	Remember func(id string) error
	// Used means that the data directory may have been used with a bucket whose identity was not recorded. The
	// process then writes no identity to an empty bucket, because a volume that is not mounted looks the same.
	Used bool
	// Create says that this process gives a bucket that has none an identity. The others take it for a bucket of a release
	// before this one.
	Create bool
	// Former is the identity of a bucket that any other may replace, once.
	Former string
	// Cluster returns the identity that the cluster uses and the member that announced it, "" for none. nil: there is no cluster.
	Cluster func() (id, by string)
	// Announce tells the cluster which bucket is the right one here, also while another one is in its place; "" when that is
	// not known. It is called again and again. May be nil.
	Announce func(id string)
	// Setting names what an operator sets to choose the bucket.
	Setting string
}

// Guard rejects all operations unless the bucket has the identity that was recorded at first use. It checks the identity before
// the first operation, before an object is created on a condition, when a listing finds nothing, and at most once a minute when
// an object is not found. A check that fails decides nothing, once one has succeeded. Safe for concurrent use.
//
// An error of kind Unavailable that wraps ErrRefused says that the bucket is another one.
type Guard struct {
	bucket.Bucket // with each operation guarded

	inner   bucket.Bucket
	cfg     Config
	now     func() time.Time
	log     *slog.Logger
	refused prometheus.Gauge

	state atomic.Pointer[state] // nil until a check has succeeded

	checking *semaphore.Weighted // held during a check; it guards the fields up to empty
	known    string
	fresh    bool // nothing was remembered when this process began
	saved    bool // known is remembered
	warned   bool // it was logged that the bucket has no identity
	empty    bool // the bucket was found empty, and that was no reason to give it an identity

	failed atomic.Pointer[failure] // the last check, nil when that succeeded
}

// failure is a check that failed.
type failure struct {
	ended time.Time
	err   error
}

// state is the result of the last check that succeeded.
type state struct {
	id    string    // "" for none
	known string    // what is remembered since
	began time.Time // when that check began
	err   error     // why the bucket is refused, nil when it is not
}

// New returns a guard in front of b that has checked nothing yet.
func New(cfg Config, b bucket.Bucket, now func() time.Time, log *slog.Logger, reg prometheus.Registerer) *Guard {
	g := &Guard{
		inner: b, cfg: cfg, now: now, log: log,
		refused: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_bucket_identity_mismatch",
			Help: "Whether the bucket is not the one that was used before: a volume that is not mounted, a bucket that was emptied, a " +
				"wrong name. 1 means that queries of older samples are 503 and nothing is shipped; /healthz says why.",
		}),
		checking: semaphore.NewWeighted(1), known: cfg.Known, fresh: cfg.Known == "", saved: cfg.Known != "",
	}
	g.Bucket = bucket.Guard(b, g.admit)
	return g
}

// Verify checks the bucket's identity with one request, which concurrent calls share.
func (g *Guard) Verify(ctx context.Context) error {
	called := g.now()
	if err := g.checking.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("check the identity of %s: %w", g.Name(), err)
	}
	defer g.checking.Release(1)
	if s := g.state.Load(); s != nil && s.began.After(called) {
		return s.err
	}
	if f := g.failed.Load(); f != nil && f.ended.After(called) {
		return f.err
	}
	began := g.now()
	checkCtx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	id, refused, err := g.check(checkCtx)
	if err != nil {
		err = fmt.Errorf("check the identity of %s: %w", g.Name(), err)
		if ctx.Err() == nil {
			g.failed.Store(&failure{g.now(), err})
		}
		return err
	}
	g.failed.Store(nil)
	g.setState(&state{id: id, known: g.known, began: began, err: refused})
	return refused
}

// setState stores the result of a check, and logs a change.
func (g *Guard) setState(s *state) {
	before := g.state.Swap(s)
	switch was := before != nil && before.err != nil; {
	case s.err != nil && !was:
		g.refused.Set(1)
		g.log.Error("bucket rejected, it is not the one used before: nothing is read or shipped", "bucket", g.Name(), "err", s.err)
	case s.err == nil && was:
		g.refused.Set(0)
		g.log.Info("bucket accepted: it is again the one used before", "bucket", g.Name(), "identity", s.id)
	}
}

// admit says whether an operation may go on: see bucket.Admit.
func (g *Guard) admit(ctx context.Context, maxAge time.Duration) error {
	if s := g.state.Load(); s != nil && (s.err != nil || g.now().Sub(s.began) <= maxAge) {
		return s.err
	}
	return g.Verify(ctx)
}

const (
	// announceInterval is how often the cluster is told and heard, which asks nothing of the bucket.
	announceInterval = time.Second
	// checkInterval is how often a bucket without an identity is checked for one.
	checkInterval = time.Minute
	// retryInterval is how often a bucket is checked that is refused or could not be checked.
	retryInterval = 5 * time.Second
)

// Run tells the cluster which bucket is used, and checks one that is not as it should be, until ctx ends.
func (g *Guard) Run(ctx context.Context) error {
	tick := time.NewTicker(announceInterval)
	defer tick.Stop()
	var checked time.Time
	for {
		if s := g.state.Load(); s != nil && s.began.After(checked) {
			checked = s.began // others check as well
		}
		if now := g.now(); g.due(now.Sub(checked)) {
			checked = now
			_ = g.Verify(ctx) // stored for the next operation
		}
		if g.cfg.Announce != nil {
			g.cfg.Announce(g.announcedID())
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// due reports whether Run checks the bucket, ago after it did last: while the bucket is refused or could not be checked, while
// it has no identity, and at once when the cluster names another one. A process that has not used the bucket yet and gives it
// no identity leaves it alone.
func (g *Guard) due(ago time.Duration) bool {
	s, failed := g.state.Load(), g.failed.Load() != nil
	clusterID, _ := g.clusterID()
	switch {
	case s == nil && !g.cfg.Create && !failed:
		return false
	case s == nil || s.err != nil || failed:
		return ago >= retryInterval
	case clusterID != "" && clusterID != s.id:
		return true // either it is refused, or another member has just created it
	default:
		return s.id == "" && ago >= checkInterval
	}
}

// announcedID returns the identity to announce to the cluster. A stored one is announced also while the bucket is refused or
// away, so that a member that starts meanwhile does not accept an empty bucket. One found since the start gives way to that of
// the cluster.
func (g *Guard) announcedID() string {
	if g.cfg.Remember == nil {
		id, refused := g.State()
		if refused != nil {
			return ""
		}
		return id
	}
	id := g.cfg.Known
	if s := g.state.Load(); s != nil {
		id = s.known
	}
	if clusterID, _ := g.clusterID(); g.fresh && clusterID != "" && clusterID != id {
		return ""
	}
	return id
}

// check finds the bucket's identity and compares it with what is known. refused says why the bucket is not to be used; err
// that the check failed. The caller holds checking.
func (g *Guard) check(ctx context.Context) (id string, refused, err error) {
	id, err = Find(ctx, g.inner)
	if err != nil {
		return "", nil, err
	}
	clusterID, by := g.clusterID()
	if clusterID != "" && g.cfg.Remember == nil {
		g.known = clusterID
	}
	replacing := g.cfg.Former != "" && g.known == g.cfg.Former && id != g.known
	if id == "" {
		if g.known != "" && !replacing || clusterID != "" {
			return "", g.refusal("it has no identity", clusterID, by), nil
		}
		if id, err = g.create(ctx, replacing); err != nil || id == "" {
			return "", nil, err
		}
	}
	if id != g.known { // A bit that was flipped on the way must neither refuse the bucket nor be remembered.
		second, err := Find(ctx, g.inner)
		if err == nil && second != id {
			err = fmt.Errorf("the bucket's identity was read as %s and then as %q", id, second)
		}
		if err != nil {
			return "", nil, err
		}
	}
	if g.known != "" && id != g.known && !replacing {
		if clusterID == id {
			clusterID = "" // what is remembered speaks against it
		}
		return id, g.refusal("its identity is "+id, clusterID, by), nil
	}
	if clusterID != "" && id != clusterID {
		g.forget()
		return id, g.refusal("its identity is "+id, clusterID, by), nil
	}
	g.remember(id)
	return id, nil, nil
}

func (g *Guard) clusterID() (id, by string) {
	if g.cfg.Cluster == nil {
		return "", ""
	}
	return g.cfg.Cluster()
}

// create gives the bucket an identity, if that is for this process to do. A bucket that takes none, because it is full for
// example, is used as one of a release before this one, and asked again; but not in the place of one that is known. So is one
// that was empty although this process was used before there were identities: it may be the wrong one.
func (g *Guard) create(ctx context.Context, replacing bool) (string, error) {
	if !g.cfg.Create {
		return "", nil
	}
	var id string
	var err error
	if g.cfg.Used && g.known == "" {
		err = g.wasNotEmpty(ctx)
	}
	if err == nil {
		id, err = Create(ctx, g.inner, g.now())
	}
	if err != nil && !replacing {
		if !g.warned {
			g.log.Warn("bucket identity not written yet", "bucket", g.Name(), "err", err)
		}
		g.warned = true
		return "", nil
	}
	if err == nil {
		g.log.Info("bucket identity written", "bucket", g.Name(), "identity", id)
	}
	return id, err
}

var (
	errEmpty = errors.New("it was empty although this node has been used before: is it the right one?")
	errFound = errors.New("found")
)

// wasNotEmpty returns errEmpty when a check since the start has found no tenant in the bucket. What is there later this process
// may have shipped itself.
func (g *Guard) wasNotEmpty(ctx context.Context) error {
	if g.empty {
		return errEmpty
	}
	err := g.inner.List(ctx, "", false, func(o bucket.Object) error {
		if id, isFolder := strings.CutSuffix(o.Key, "/"); isFolder && tenant.ValidateID(id) == nil {
			return errFound
		}
		return nil
	})
	switch {
	case errors.Is(err, errFound):
		return nil
	case err == nil:
		g.empty = true
		return errEmpty
	}
	return err
}

// remember stores the identity that is in use, also on disk if that is possible.
func (g *Guard) remember(id string) {
	if g.known != id && g.known != "" {
		g.log.Warn("accepted another bucket in place of the previous one", "bucket", g.Name(), "identity", id,
			"former", g.known)
	}
	g.saved = g.saved && g.known == id
	g.known, g.warned = id, false
	if g.saved || g.cfg.Remember == nil {
		return
	}
	if err := g.cfg.Remember(id); err != nil {
		g.log.Error("bucket identity not saved on disk", "bucket", g.Name(), "identity", id, "err", err)
		return
	}
	g.saved = true
}

// forget drops an identity that this process has met before its cluster told it the right one.
func (g *Guard) forget() {
	if !g.fresh || g.cfg.Remember == nil || g.known == "" {
		return
	}
	if err := g.cfg.Remember(""); err != nil {
		g.log.Error("identity of the previous bucket not removed from disk", "bucket", g.Name(), "err", err)
		return
	}
	g.known, g.saved = "", false
}

// refusal says what the bucket is, what it should be, and what to do.
func (g *Guard) refusal(is, clusterID, by string) error {
	const causes = "a volume that is not mounted, a bucket that was emptied, and a wrong name look like this. Look at %s"
	if clusterID != "" {
		return errkind.New(errkind.Unavailable, "%w: %s: %s, and that of the bucket of %s is %s: "+causes, ErrRefused, g.Name(), is,
			by, clusterID, g.cfg.Setting)
	}
	return errkind.New(errkind.Unavailable, "%w: %s: %s, and that of the bucket before is %s: "+causes+
		" and bring the former bucket back, or accept this one with bucket.accept_new_identity=%s", ErrRefused, g.Name(), is,
		g.known, g.cfg.Setting, g.known)
}

// State says what is known of the bucket, without asking: the identity in use, "" when it has none, and why it is refused.
func (g *Guard) State() (id string, refused error) {
	s := g.state.Load()
	if s == nil {
		return "", nil
	}
	return s.id, s.err
}
