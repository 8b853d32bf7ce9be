// Package identity detects that a process is connected to the wrong bucket.
//
// An unmounted volume, an emptied bucket and a mistyped bucket name all look like a valid bucket
// without data. Queries would then succeed with incomplete results. Ingesters would start new
// manifests in the wrong place, and would later delete the local copies of the blocks that they
// uploaded there.
//
// To prevent this, each bucket holds a small object with a random ID, its identity. A process
// stores the identity on its local disk at first use, or learns it from other cluster members. The
// invariant is that a process that knows an identity does not use a bucket that has a different
// identity or none, unless an operator accepts the change.
//
// The same object records the format level of the bucket. A process does not use a bucket
// whose level is higher than its own. See docs/development/compatibility.md.
//
// Guard wraps a bucket and enforces both rules. Its Config connects it to the local disk and to
// the cluster. Find, Create and Copy access the identity object directly.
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

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

// checkTimeout limits one attempt to verify the bucket's unique ID, so that a hanging request does
// not block later attempts.
const checkTimeout = 10 * time.Second

// ErrMismatch indicates that the bucket is not the one that this process or its cluster has used
// before. The rejected operation had no effect. The error that wraps ErrMismatch describes how to
// resolve the problem.
var ErrMismatch = errors.New("bucket identity mismatch")

// Config configures a Guard. It provides the identity (a random ID stored in the bucket) that the
// Guard expects, and callbacks to save that ID locally and to obtain it from the cluster.
type Config struct {
	// Known is the identity that this process stored before its last restart, or "" if there is
	// none.
	Known string
	// Remember durably stores an identity, or removes the stored identity if id is "". If Remember
	// is nil, the process stores no identity and expects the identity of its cluster.
	Remember func(id string) error
	// Used is true if the data directory may have been used with a bucket whose ID was not
	// recorded. The process then does not write an ID to an empty bucket, because that bucket could
	// be an unmounted volume.
	Used bool
	// Create allows this process to write a random ID to a bucket that has none. If it is false and
	// no ID is expected, such a bucket is accepted, because older releases wrote no ID.
	Create bool
	// Former is the ID of a previous bucket that the operator has agreed to replace. If the Guard
	// expects this ID, it accepts a different bucket and expects that bucket from then on.
	Former string
	// Cluster returns the identity that the cluster uses and a description of its source. id is ""
	// if it is unknown. Cluster is nil if the process is not part of a cluster.
	Cluster func() (id, by string)
	// Setting is the name of the setting that selects the bucket, for use in error messages.
	Setting string
	// FormatLevel is the newest format level that this build supports. A new bucket gets this level.
	FormatLevel int
}

// Guard is a bucket.Bucket that protects against using the wrong bucket. It rejects all operations
// unless a random ID stored in the underlying bucket has the expected value. The error is retryable
// (errkind.Unavailable) and wraps ErrMismatch. Guard is safe for concurrent use.
//
// Guard checks the ID before the first operation, before a conditional put, and after an empty
// listing. A missing object also triggers a check, at most once a minute. If the ID cannot be read,
// the result of the previous check still applies.
type Guard struct {
	bucket.Bucket // Wraps inner with the identity check.

	inner    bucket.Bucket
	cfg      Config
	now      func() time.Time
	log      *slog.Logger
	mismatch prometheus.Gauge

	state    atomic.Pointer[checkResult] // Nil until the first check has completed.
	level    atomic.Int64                // The format level that the last check found, or 0.
	accepted atomic.Bool                 // True once a check has accepted the bucket.

	checking *semaphore.Weighted // Held during a check. Guards the fields from known to empty.
	// known is the expected identity, or "" if there is none.
	known  string
	fresh  bool // True if no identity was stored when the process started.
	saved  bool // True if known is stored on disk.
	warned bool // True if the failure to write an identity was logged.
	empty  bool // True if the bucket was found empty and therefore got no identity.

	failed atomic.Pointer[checkFailure] // The error of the last check, or nil if it completed.
}

// checkFailure records a failed attempt to verify the bucket's unique ID, for example because the
// bucket was unreachable.
type checkFailure struct {
	ended time.Time
	err   error
}

// checkResult is the result of comparing the unique ID stored in the bucket with the ID that this
// process expects.
type checkResult struct {
	id    string    // The bucket's identity, or "" if it has none.
	began time.Time // Start time of the check.
	err   error     // Why the bucket is rejected, or nil if it is accepted.
}

// New wraps b in a Guard, which detects if the bucket has been swapped or emptied. New itself does
// not access the bucket.
func New(cfg Config, b bucket.Bucket, now func() time.Time, log *slog.Logger, reg prometheus.Registerer) *Guard {
	g := &Guard{
		inner: b, cfg: cfg, now: now, log: log,
		mismatch: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_bucket_identity_mismatch",
			Help: "1 if the bucket is not the one that this instance used before, 0 otherwise.",
		}),
		checking: semaphore.NewWeighted(1), known: cfg.Known, fresh: cfg.Known == "", saved: cfg.Known != "",
	}
	g.Bucket = bucket.Guard(b, g.admit)
	return g
}

// Verify checks now that the bucket has not been replaced, by reading the random ID stored in it.
// The error wraps ErrMismatch if the ID is not the expected one. A check usually costs one request,
// and concurrent calls may share a check.
func (g *Guard) Verify(ctx context.Context) error {
	called := g.now()
	if err := g.checking.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("failed to verify that bucket %s has not been replaced: %w",
			g.Name(), err)
	}
	defer g.checking.Release(1)

	// A time in the future means that the clock was set back.
	duringCall := func(t time.Time) bool { return t.After(called) && !t.After(g.now()) }
	if s := g.state.Load(); s != nil && duringCall(s.began) {
		return s.err
	}
	if f := g.failed.Load(); f != nil && duringCall(f.ended) {
		return f.err
	}

	began := g.now()
	checkCtx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	id, mismatch, err := g.check(checkCtx)
	if err != nil {
		err = fmt.Errorf("failed to verify that bucket %s has not been replaced: %w", g.Name(), err)
		if ctx.Err() == nil {
			g.failed.Store(&checkFailure{g.now(), err})
		}
		return err
	}

	g.failed.Store(nil)
	g.setState(&checkResult{id: id, began: began, err: mismatch})
	return mismatch
}

// setState stores the result of verifying the bucket's unique ID. It logs and updates the mismatch
// metric when the ID starts or stops matching.
func (g *Guard) setState(s *checkResult) {
	g.accepted.CompareAndSwap(false, s.err == nil)
	before := g.state.Swap(s)
	switch wasRejected := before != nil && errors.Is(before.err, ErrMismatch); {
	case errors.Is(s.err, ErrMismatch) && !wasRejected:
		g.mismatch.Set(1)
		g.log.Error(
			"bucket identity mismatch: the bucket may have been replaced or emptied, because it does not have the ID "+
				"that this instance expects; all reads and uploads are rejected", "bucket", g.Name(), "err", s.err)
	case !errors.Is(s.err, ErrMismatch) && wasRejected:
		g.mismatch.Set(0)
		g.log.Info("bucket identity matches again: the bucket has the expected ID, resuming reads and uploads",
			"bucket", g.Name(), "identity", s.id)
	}
}

// admit returns an error if the bucket has been replaced, that is, if the ID stored in it is not
// the expected one. It implements bucket.Admit. To save requests, admit reuses the result of the
// last check if that check found a mismatch or is at most maxAge old.
func (g *Guard) admit(ctx context.Context, maxAge time.Duration) error {
	if s := g.state.Load(); s != nil && (s.err != nil || g.now().Sub(s.began) <= maxAge) {
		return s.err
	}
	return g.Verify(ctx)
}

const (
	// compareInterval is how often Run compares the bucket identity with the cluster's. This needs
	// no bucket request.
	compareInterval = time.Second
	// checkInterval is how often Run checks whether a bucket without an identity has received one.
	checkInterval = time.Minute
	// retryInterval is how often Run rechecks a bucket that was rejected or could not be checked.
	retryInterval = 5 * time.Second
)

// Run is the Guard's background loop, and returns when ctx is done. It verifies that this process
// uses the correct bucket, which is recognized by a unique ID stored in the bucket. A failed
// verification is retried until it succeeds.
//
// Run returns ErrNewerFormat if the bucket is too new and was never accepted. A process that does not
// wait for the bucket at startup therefore exits as soon as it has read the format level.
func (g *Guard) Run(ctx context.Context) error {
	var checked time.Time
	for range service.Ticks(ctx, service.Schedule{Interval: compareInterval, AtStart: true}) {
		if s := g.state.Load(); s != nil && s.began.After(checked) {
			checked = s.began // Bucket operations trigger checks too.
		}
		if now := g.now(); g.checkDue(now.Sub(checked)) {
			checked = now
			_ = g.Verify(ctx) // The result is stored for the next operation.
		}
		if _, err := g.State(); errors.Is(err, ErrNewerFormat) && !g.accepted.Load() {
			return err
		}
	}
	return ctx.Err()
}

// checkDue reports whether it is time to verify again that this process uses the right bucket, by
// reading the ID stored in the bucket. A wrong, unreadable or missing ID is checked periodically. A
// verified ID is checked again only if other cluster members report a different one.
func (g *Guard) checkDue(sinceLastCheck time.Duration) bool {
	s, failed := g.state.Load(), g.failed.Load() != nil
	clusterID, _ := g.clusterID()
	switch {
	// A process that cannot create an identity does not check the bucket before its first use.
	case s == nil && !g.cfg.Create && !failed:
		return false
	case s == nil || s.err != nil || failed:
		return sinceLastCheck >= retryInterval
	case clusterID != "" && clusterID != s.id:
		return true // Either the bucket is wrong, or another member has just created its identity.
	default:
		return s.id == "" && sinceLastCheck >= checkInterval
	}
}

// check verifies that the bucket is the expected one, by comparing the random ID stored in the
// bucket with the known ID. It creates the ID in a new bucket. The mismatch result is non-nil if
// the bucket is the wrong one or too new, and err is non-nil if the check itself failed. The caller must hold
// g.checking.
func (g *Guard) check(ctx context.Context) (id string, mismatch, err error) {
	stored, err := find(ctx, g.inner)
	if err != nil {
		return "", nil, err
	}
	id = stored.ID

	clusterID, by := g.clusterID()
	if clusterID != "" && g.cfg.Remember == nil {
		g.known = clusterID
	}

	replacing := g.cfg.Former != "" && g.known == g.cfg.Former && id != g.known
	if id == "" {
		if g.known != "" && !replacing || clusterID != "" {
			return "", g.mismatchError("found no identity", clusterID, by), nil
		}
		if id, err = g.create(ctx, replacing); err != nil || id == "" {
			return "", nil, err
		}
	}

	// Read an unexpected identity twice, so that corruption in transit is neither stored nor
	// reported as a mismatch.
	if id != g.known {
		stored, err = find(ctx, g.inner)
		if err == nil && stored.ID != id {
			err = fmt.Errorf("the ID stored in the bucket changed between two consecutive reads, from %s to %q",
				id, stored.ID)
		}
		if err != nil {
			return "", nil, err
		}
	}

	if g.known != "" && id != g.known && !replacing {
		if clusterID == id {
			clusterID = "" // The cluster agrees with the bucket, so report the conflict with the stored identity.
		}
		return id, g.mismatchError("found identity "+id, clusterID, by), nil
	}
	if clusterID != "" && id != clusterID {
		g.forget()
		return id, g.mismatchError("found identity "+id, clusterID, by), nil
	}

	g.remember(id)
	g.level.Store(int64(stored.FormatLevel))
	return id, checkLevel(stored.FormatLevel, g.cfg.FormatLevel), nil
}

func (g *Guard) clusterID() (id, by string) {
	if g.cfg.Cluster == nil {
		return "", ""
	}
	if id, by = g.cfg.Cluster(); id == g.cfg.Former { // The cluster is moving to another bucket.
		return "", ""
	}
	return id, by
}

// create stores a new random ID in the bucket, so that the bucket can be recognized later, and
// returns the ID. It does nothing unless Config.Create is set.
//
// The "replacing" argument is true if the operator is switching to another bucket. In that case, a
// failure is returned as an error. Otherwise create only logs a warning and returns "", and the
// bucket is used without an ID for now.
func (g *Guard) create(ctx context.Context, replacing bool) (string, error) {
	if !g.cfg.Create {
		return "", nil
	}
	var id string
	var err error
	// This process has used a bucket before, so an empty bucket may be the wrong one. Treat it like
	// a failed write.
	if g.cfg.Used && g.known == "" {
		err = g.checkNotEmpty(ctx)
	}
	if err == nil {
		id, err = Create(ctx, g.inner, g.cfg.FormatLevel, g.now())
	}

	if err != nil && !replacing {
		if !g.warned {
			g.log.Warn(
				"failed to store a unique ID in the bucket, retrying later; the ID is used to detect a swapped or "+
					"emptied bucket", "bucket", g.Name(), "err", err)
		}
		g.warned = true
		return "", nil
	}
	if err == nil {
		g.log.Info(
			"bucket identity written: stored a random ID in the bucket, so that a swapped or emptied bucket can "+
				"be detected", "bucket", g.Name(), "identity", id)
	}
	return id, err
}

var (
	errEmpty = errors.New(
		"bucket is empty although this instance has run before; check that the correct bucket is configured")
	errFound = errors.New("found")
)

// checkNotEmpty returns errEmpty if the bucket has no tenant directory. A process that has used a
// bucket before expects to find data in it, so an empty bucket is probably the wrong one. Once
// returned, errEmpty is also the result of all later calls.
func (g *Guard) checkNotEmpty(ctx context.Context) error {
	// This process may have uploaded any later objects itself, so they do not show that the bucket
	// is the expected one.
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

// remember records id as the ID that the bucket is expected to have, and stores it on disk. If the
// write fails, the error is logged and the next check of the bucket retries it.
func (g *Guard) remember(id string) {
	if g.known != id && g.known != "" {
		g.log.Warn("switched to a different bucket: accepted a new bucket ID, as allowed by bucket.accept_new_identity",
			"bucket", g.Name(), "identity", id, "previous", g.known)
	}
	g.saved = g.saved && g.known == id
	g.known, g.warned = id, false
	if g.saved || g.cfg.Remember == nil {
		return
	}
	if err := g.cfg.Remember(id); err != nil {
		g.log.Error(
			"failed to store the bucket ID on the local disk; the ID is used to detect a swapped bucket "+
				"after a restart", "bucket", g.Name(), "identity", id, "err", err)
		return
	}
	g.saved = true
}

// forget deletes the local record of which bucket this process uses, so that a start with the wrong
// bucket is not remembered. It is called if the rest of the cluster uses a different bucket. It
// does nothing if the record dates from before this process started.
func (g *Guard) forget() {
	if !g.fresh || g.cfg.Remember == nil || g.known == "" {
		return
	}
	if err := g.cfg.Remember(""); err != nil {
		g.log.Error(
			"this process may have started with the wrong bucket: other cluster members use a different one, and "+
				"deleting the local record of this bucket failed",
			"bucket", g.Name(), "err", err)
		return
	}
	g.known, g.saved = "", false
}

// mismatchError returns the error that reports a wrong bucket, detected by the random ID stored in
// it. The arguments are:
//   - found: a description of the stored ID.
//   - clusterID: the ID that another ring member expects, or "" if the mismatch is with the bucket
//     that this process used before.
//   - by: the name of that ring member.
func (g *Guard) mismatchError(found, clusterID, by string) error {
	const causes = "possible causes are an unmounted volume, an emptied bucket or a wrong bucket name; check %s"
	if clusterID != "" && clusterID != g.cfg.Known {
		return errkind.New(errkind.Unavailable, "%w: %s: %s, but %s uses the bucket with ID %s; "+causes, ErrMismatch,
			g.Name(), found, by, clusterID, g.cfg.Setting)
	}
	return errkind.New(errkind.Unavailable, "%w: %s: %s, but the previously used bucket has ID %s; "+causes+
		" and restore the previous bucket, or accept this bucket with bucket.accept_new_identity=%s",
		ErrMismatch, g.Name(), found,
		g.known, g.cfg.Setting, g.known)
}

// State returns the result of the last check that the bucket is the expected one. It does not
// contact the bucket. The id result is the unique ID stored in the bucket, or "" if there is none
// or no check has completed. The mismatch result is non-nil if the bucket failed the check.
func (g *Guard) State() (id string, mismatch error) {
	s := g.state.Load()
	if s == nil {
		return "", nil
	}
	return s.id, s.err
}
