package rulestore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/service"
)

// filesInterval is how often rule files are checked for changes.
const filesInterval = 5 * time.Second

// Files is a Source that loads the rules of one tenant from Prometheus rule files. The namespace of
// a rule group is the path of its file. If a file becomes invalid, its previous groups stay in
// effect. Files is safe for concurrent use.
type Files struct {
	tenant      string
	patterns    []string
	expressions parser.Parser
	log         *slog.Logger
	failed      prometheus.Gauge
	onChange    []func()

	// These fields are used only by the goroutine that calls reload. files holds the current and
	// recently removed files by path. started is true after the first reload.
	files   map[string]*ruleFile
	started bool
	// patternErr is the last error about the patterns. It is logged only when it changes.
	patternErr error

	mu  sync.Mutex
	set *Set
	err error
}

// ruleFile is the last known state of one rule file.
type ruleFile struct {
	groups []Group
	err    error // why the file's current content is not loaded
	// loaded is the hash of the content that was parsed last. seen is the hash at the last check.
	// New content is parsed only once it is the same at two checks, because the file may still be
	// being written.
	loaded, seen uint64
}

// missingHash is the content hash of a file that does not exist.
const missingHash = 0

// NewFiles returns a Source for the rule files that match patterns, which use the syntax of
// filepath.Glob. The files are not read until the Service starts.
func NewFiles(
	tenantID string, patterns []string, expressions parser.Parser, log *slog.Logger, reg prometheus.Registerer,
) *Files {
	return &Files{
		failed: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ruler_failed_rule_files",
			Help: "Number of rule files that are missing, unreadable or invalid. If it is above 0, the evaluated " +
				"rules differ from the rules on disk.",
		}),
		tenant: tenantID, patterns: patterns, expressions: expressions, log: log,
		files: map[string]*ruleFile{}, set: &Set{Tenant: tenantID},
	}
}

// CheckFiles loads the rule files that match the patterns once, and returns all errors.
// It logs the same messages as a ruler that loads the files.
func CheckFiles(patterns []string, expressions parser.Parser, log *slog.Logger) error {
	f := NewFiles("", patterns, expressions, log, nil)
	f.reload()
	return f.Check()
}

// OnChange registers fn to be called after the rules have changed. It must be called before any
// other method.
func (f *Files) OnChange(fn func()) { f.onChange = append(f.onChange, fn) }

// Service returns the service that loads the rule files and checks them for changes every few
// seconds. The service starts even if files are missing or invalid.
func (f *Files) Service() *service.Service {
	return service.NewService("rule files", service.Phases{
		Starting: func(context.Context) error { f.reload(); return nil },
		Running: func(ctx context.Context) error {
			for range service.Ticks(ctx, service.Schedule{Interval: filesInterval}) {
				f.reload()
			}
			return ctx.Err()
		},
	})
}

// Check returns the errors of the rule files that could not be loaded. It returns nil if the active
// rules match the files on disk.
func (f *Files) Check() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// Get implements Source.
func (f *Files) Get(_ context.Context, tenantID string) (*Set, error) {
	return setForTenant(f.current(), tenantID), nil
}

// Sets implements Source.
func (f *Files) Sets(context.Context) (map[string]*Set, error) {
	return map[string]*Set{f.tenant: f.current()}, nil
}

func (f *Files) current() *Set {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.set
}

// reload checks all rule files for changes. If any rules may have changed, it replaces the current
// set of rule groups and calls the callbacks registered with OnChange.
func (f *Files) reload() {
	names, errs := f.names()
	changed := false
	var groups []Group
	for _, name := range names {
		changed = f.reloadFile(name) || changed
		if file := f.files[name]; file != nil {
			errs, groups = append(errs, file.err), append(groups, file.groups...)
		}
	}

	f.started = true
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	f.failed.Set(float64(len(errs)))

	set := f.current()
	if changed {
		set = &Set{Tenant: f.tenant, Version: set.Version + 1, Groups: groups}
	}
	f.mu.Lock()
	f.set, f.err = set, errors.Join(errs...)
	f.mu.Unlock()

	if changed {
		f.log.Info("rule files loaded", "files", len(names), "groups", len(groups))
		for _, fn := range f.onChange {
			fn()
		}
	}
}

// names returns the sorted names of the rule files to load. These are the files that match the
// configured glob patterns, plus all files that were loaded earlier. The errs result has one error
// for each invalid pattern, and for each pattern without wildcards that matches no file.
func (f *Files) names() (names []string, errs []error) {
	for _, pattern := range f.patterns {
		found, err := filepath.Glob(pattern)
		if err != nil {
			errs = append(errs, fmt.Errorf("ruler.rule_files: %q: %w", pattern, err))
		}
		if err == nil && len(found) == 0 && !strings.ContainsAny(pattern, `*?[\`) {
			errs = append(errs, fmt.Errorf("ruler.rule_files: file %s does not exist", pattern))
		}
		names = append(names, found...)
	}
	for name := range f.files {
		names = append(names, name)
	}
	slices.Sort(names)

	err := errors.Join(errs...)
	if err != nil && fmt.Sprint(err) != fmt.Sprint(f.patternErr) {
		f.log.Error("rule file not found", "err", err)
	}
	f.patternErr = err
	return slices.Compact(names), errs
}

// reloadFile parses a rule file if its content has changed, and reports whether its groups may have
// changed. To avoid loading a half-written file, it waits until two consecutive calls read the same
// content. At startup, it loads the file immediately.
func (f *Files) reloadFile(name string) (changed bool) {
	file := f.files[name]
	if file == nil {
		file = &ruleFile{}
		f.files[name] = file
	}

	data, err := os.ReadFile(name)
	hash := uint64(missingHash)
	switch {
	case err == nil:
		hash = max(1, xxhash.Sum64(data))
	case !errors.Is(err, fs.ErrNotExist):
		file.fail(name, err, f.log)
		file.loaded, file.seen = missingHash, missingHash
		return false
	}

	stable := hash == file.seen || !f.started
	file.seen = hash
	switch {
	case !stable:
		return false
	case hash == missingHash:
		delete(f.files, name)
		return len(file.groups) > 0
	case hash == file.loaded:
		return false
	}

	file.loaded = hash
	groups, err := ParseFile(data, f.expressions, f.log.With("file", name))
	if err != nil {
		file.fail(name, err, f.log)
		return false
	}

	// At the start, the modification time is no evidence of a change: deployments rewrite unchanged files.
	// Using it would skip the evaluations that were missed during the restart.
	var changedAt int64
	if info, err := os.Stat(name); err == nil && f.started {
		changedAt = info.ModTime().UnixMilli()
	}
	next := make([]Group, 0, len(groups))
	for _, g := range groups {
		next = append(next, Group{Namespace: name, RuleGroup: g})
	}
	file.groups, file.err = revise(file.groups, next, changedAt), nil
	return true
}

// fail records why the rule file could not be loaded. It logs the error unless it equals the
// previous error.
func (r *ruleFile) fail(name string, err error, log *slog.Logger) {
	err = fmt.Errorf("rule file %s: %w", name, err)
	if r.err == nil || r.err.Error() != err.Error() {
		log.Error("failed to load rule file, keeping its previous rules", "file", name, "err", err)
	}
	r.err = err
}
