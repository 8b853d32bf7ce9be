// Package crashloop finds the rule groups that crash the process repeatedly.
//
// A Detector records the running rules on disk. After repeated crashes, it runs the affected tenants'
// rules one at a time, so that the next crash identifies one group. See
// docs/concepts/rules.md#rules-that-crash-the-ruler.
package crashloop

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

const (
	// isolationDelay is how long isolated rules wait after the start. A crash with another cause can
	// recur in this time without counting against them.
	isolationDelay = 30 * time.Second
	// stableAfter is the uptime after which all suspects are cleared. A suspect may never run again,
	// because its group was deleted or has moved.
	stableAfter = 10 * time.Minute
	// memoryInterval is the time between calls of Process.LowMemory while rules are running.
	memoryInterval = 25 * time.Millisecond

	historyFile = "crashes.json"
	journalFile = "running"
	outputFile  = "crash-output"
)

// ErrGroupSkipped and ErrTenantSkipped are the results of Detector.Skipped.
var (
	ErrGroupSkipped = errors.New("rule group is skipped because it was running during repeated crashes of the " +
		"ruler; change the group to run it again")
	ErrTenantSkipped = errors.New("all rule groups of the tenant are skipped because they were running during " +
		"repeated crashes of the ruler; contact the operator")
)

// Process provides the evidence that distinguishes a crash from the kill of a healthy process. Each
// field may be nil.
type Process struct {
	// SetCrashOutput makes the runtime copy panics and fatal errors to a file. A nil file ends that.
	SetCrashOutput func(*os.File) error
	// LowMemory reports whether the kernel may soon kill the process for its memory use.
	LowMemory func() bool
}

// Detector tracks the work of one ruler across restarts. It is safe for concurrent use between Open
// and Close. It logs disk errors instead of returning them, because alerts must work on a full disk.
type Detector struct {
	dir       string
	process   Process
	log       *slog.Logger
	journal   *os.File // nil if the work is not recorded
	openedAt  time.Time
	isolation *admission.Semaphore
	started   chan struct{} // signals that work has started; capacity 1
	warnOnce  sync.Once
	saveMu    sync.Mutex // orders the writes of historyFile

	mu        sync.Mutex
	tenants   map[string]*history
	slots     int // number of journal slots for work
	freeSlots []int
}

// New returns a Detector that keeps its files in dir. If dir is empty, it detects no crashes.
func New(dir string, process Process, log *slog.Logger) *Detector {
	return &Detector{
		dir: dir, process: process, log: log, tenants: map[string]*history{}, started: make(chan struct{}, 1),
		isolation: admission.New(admission.Config{Capacity: 1}),
	}
}

// Open evaluates how the previous process has ended, and starts a new journal. The directory must exist.
func (d *Detector) Open() {
	if d.dir == "" {
		return
	}
	d.openedAt = time.Now()

	var saved map[string]history
	if err := fsutil.ReadJSON(filepath.Join(d.dir, historyFile), &saved); !errors.Is(err, fs.ErrNotExist) {
		d.warn(err)
	}
	for id, h := range saved {
		d.tenants[id] = &h
	}
	running, lowMemory, err := parseJournal(d.read(journalFile))
	d.warn(err)
	runtimeFailed := len(d.read(outputFile)) > 0

	// Truncate the evidence first, so that a crash cannot count twice.
	if err := d.createFiles(); err != nil {
		d.warn(err)
		return
	}
	if len(running) == 0 || !runtimeFailed && !lowMemory {
		return
	}
	for id, work := range running {
		if d.tenants[id] == nil {
			d.tenants[id] = &history{}
		}
		d.tenants[id].recordCrash(work)
		d.log.Warn("rules were running when the previous process crashed", "tenant", id, "rules", len(work),
			"low_memory", lowMemory, "isolated", d.tenants[id].isolated())
	}
	d.save()
}

func (d *Detector) read(name string) []byte {
	data, err := os.ReadFile(filepath.Join(d.dir, name))
	if !errors.Is(err, fs.ErrNotExist) {
		d.warn(err)
	}
	return data
}

func (d *Detector) createFiles() error {
	output, err := os.Create(filepath.Join(d.dir, outputFile))
	if err != nil {
		return err
	}
	d.journal, err = os.Create(filepath.Join(d.dir, journalFile))
	if err == nil && d.process.SetCrashOutput != nil {
		err = d.process.SetCrashOutput(output)
	}
	return errors.Join(err, output.Close())
}

// Run records whether memory is low, and clears the suspects once the process is stable. It returns
// when ctx is canceled.
func (d *Detector) Run(ctx context.Context) error {
	stable := time.After(stableAfter)
	// Only one of these channels is non-nil, so that an idle ruler does not poll.
	var poll <-chan time.Time
	started := d.started
	wasLow := false
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-stable:
			d.clearSuspects()
		case <-started:
		case <-poll:
		}

		if d.process.LowMemory == nil || !d.busy() {
			started, poll = d.started, nil
			continue
		}
		if low := d.process.LowMemory(); low != wasLow {
			wasLow = low
			d.write(memorySlot, entry{LowMemory: low})
		}
		started, poll = nil, time.After(memoryInterval)
	}
}

// Close closes the files. No work may be running.
func (d *Detector) Close() {
	if d.journal == nil {
		return
	}
	d.warn(d.journal.Close())
	if d.process.SetCrashOutput != nil {
		d.warn(d.process.SetCrashOutput(nil))
	}
}

// Skipped returns an error if the ruler must neither load nor evaluate a group. See Work.Group.
func (d *Detector) Skipped(tenantID string, group uint64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch h := d.tenants[tenantID]; {
	case h == nil:
	case h.skipsAll():
		return ErrTenantSkipped
	case slices.Contains(h.Skipped, group):
		return ErrGroupSkipped
	}
	return nil
}

// Forget deletes the history of a tenant, so that its groups are no longer skipped.
func (d *Detector) Forget(tenantID string) {
	d.mu.Lock()
	known := d.tenants[tenantID] != nil
	delete(d.tenants, tenantID)
	d.mu.Unlock()
	if known {
		d.save()
	}
}

// Admit waits until an evaluation may start, and sets w.Isolated. It waits only after repeated crashes
// during the rules of the same tenant. The caller must call release after Track.
func (d *Detector) Admit(ctx context.Context, w *Work) (release func(), err error) {
	if !d.isolated(w.Tenant) {
		return func() {}, nil
	}
	if err := service.Wait(ctx, isolationDelay-time.Since(d.openedAt)); err != nil {
		return nil, err
	}

	// The isolation may end during the wait, while a slow rule of another tenant holds the semaphore.
	for d.isolated(w.Tenant) {
		attempt, cancel := context.WithTimeout(ctx, isolationDelay)
		release, err := d.isolation.Acquire(attempt, admission.Request{Tenant: w.Tenant})
		cancel()
		switch {
		case err == nil && d.isolated(w.Tenant):
			w.Isolated = true
			return release, nil
		case err == nil:
			release()
		case ctx.Err() != nil:
			return nil, err
		}
	}
	return func() {}, nil
}

// Track records w in the journal while run is running. If run returns true, the work has completed, and
// is no longer suspected of earlier crashes.
func (d *Detector) Track(w Work, run func() (completed bool)) {
	slot := d.takeSlot()
	d.write(slot, entry{Work: &w})
	select {
	case d.started <- struct{}{}:
	default:
	}

	// The cleanup must not be deferred, because a panic must leave the entry in the journal.
	completed := run()
	d.write(slot, entry{})

	d.mu.Lock()
	d.freeSlots = append(d.freeSlots, slot)
	h := d.tenants[w.Tenant]
	changed := completed && h != nil && h.recordCompletion(w)
	d.mu.Unlock()
	if changed {
		d.save()
	}
}

func (d *Detector) takeSlot() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if last := len(d.freeSlots) - 1; last >= 0 {
		slot := d.freeSlots[last]
		d.freeSlots = d.freeSlots[:last]
		return slot
	}
	d.slots++
	return memorySlot + d.slots
}

func (d *Detector) busy() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.freeSlots) < d.slots
}

func (d *Detector) isolated(tenantID string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := d.tenants[tenantID]
	return h != nil && h.isolated()
}

func (d *Detector) clearSuspects() {
	d.mu.Lock()
	changed := len(d.tenants) > 0
	maps.DeleteFunc(d.tenants, func(_ string, h *history) bool { return !h.skipsAll() && len(h.Skipped) == 0 })
	for _, h := range d.tenants {
		if !h.skipsAll() {
			*h = history{Skipped: h.Skipped}
		}
	}
	d.mu.Unlock()
	if changed {
		d.save()
	}
}

func (d *Detector) write(slot int, e entry) {
	if d.journal != nil {
		d.warn(writeSlot(d.journal, slot, e))
	}
}

func (d *Detector) save() {
	d.saveMu.Lock()
	defer d.saveMu.Unlock()
	d.mu.Lock()
	data, err := json.Marshal(d.tenants)
	d.mu.Unlock()
	if err == nil {
		err = fsutil.WriteFile(filepath.Join(d.dir, historyFile), data)
	}
	d.warn(err)
}

// warn logs the first non-nil error. A failed disk would otherwise cause a line for each evaluation.
func (d *Detector) warn(err error) {
	if err != nil {
		d.warnOnce.Do(func() {
			d.log.Warn("failed to access the record of running rules, crash loops may not be detected", "err", err)
		})
	}
}
