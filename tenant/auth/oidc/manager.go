// Package oidc verifies the JWTs of OpenID Connect issuers.
//
// A Manager keeps the signing keys of the issuers up to date. A Verifier checks tokens against one
// version of the configuration, and obtains ID tokens for the login of the web UI. Package auth
// decides what a verified token may do.
package oidc

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/health"
)

// Values of the result label of the metric for fetches.
const (
	resultSuccess = "success"
	resultFailure = "failure"
)

// Options holds the environment of a Manager.
type Options struct {
	// ConfigDir is the base of relative paths in a Config.
	ConfigDir string
	// KeysDir stores the last keys of each issuer. If it is empty, keys are not saved.
	KeysDir string
	Now     func() time.Time
}

// Manager holds the state that outlives a version of the configuration. It is safe for concurrent use.
type Manager struct {
	opts     Options
	log      *slog.Logger
	fetches  *prometheus.CounterVec
	throttle *throttle
	current  atomic.Pointer[Verifier]
	changed  chan struct{}
}

// issuer combines the settings of an issuer with its keys.
type issuer struct {
	Config

	source *keySource
	logins *loginHealth
}

// NewManager returns a Manager without issuers.
func NewManager(opts Options, log *slog.Logger, reg prometheus.Registerer) *Manager {
	m := &Manager{
		opts: opts, log: log, throttle: newThrottle(), changed: make(chan struct{}, 1),
		fetches: promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_auth_key_fetches_total",
			Help: "Total number of attempts to fetch the signing keys of a JWT issuer.",
		}, []string{"result"}),
	}
	m.fetches.WithLabelValues(resultSuccess)
	m.fetches.WithLabelValues(resultFailure)
	m.current.Store(&Verifier{})
	return m
}

// Configure replaces the issuers, which must have passed Validate. It loads saved keys, and leaves
// all requests to Run. Calls must not overlap.
func (m *Manager) Configure(configs []Config) *Verifier {
	v := &Verifier{throttle: m.throttle}
	for _, c := range configs {
		v.issuers = append(v.issuers, m.newIssuer(c.relativeTo(m.opts.ConfigDir)))
	}
	m.current.Store(v)
	select {
	case m.changed <- struct{}{}:
	default:
	}
	return v
}

// newIssuer keeps the state of the current issuer with the same origin, if there is one.
func (m *Manager) newIssuer(c Config) issuer {
	o := origin{c.Name, c.URL, c.JWKSURL, c.JWKSFile, c.HTTPClientFile}
	for _, i := range m.current.Load().issuers {
		if i.source.origin == o {
			return issuer{c, i.source, i.logins}
		}
	}
	s := &keySource{
		origin: o, now: m.opts.Now, log: m.log.With("issuer", o.name), fetches: m.fetches,
		wake: make(chan struct{}, 1), pending: make(chan struct{}),
	}
	if m.opts.KeysDir != "" {
		// The name omits the other settings, so that a mistake in them does not discard the keys.
		s.file = filepath.Join(m.opts.KeysDir, fmt.Sprintf("%x.json", sha256.Sum256([]byte(o.name+"\n"+o.url))))
	}
	s.restore()
	return issuer{c, s, &loginHealth{}}
}

// Run fetches keys until ctx is done. Each issuer has a goroutine, so a slow issuer delays no other.
func (m *Manager) Run(ctx context.Context) {
	running := map[*keySource]func(){}
	defer func() {
		for _, stop := range running {
			stop()
		}
	}()

	for {
		select {
		case <-ctx.Done():
			return
		case <-m.changed:
		}

		issuers := m.current.Load().issuers
		for s, stop := range running {
			if !slices.ContainsFunc(issuers, func(i issuer) bool { return i.source == s }) {
				stop()
				delete(running, s)
			}
		}
		if err := m.removeOtherKeys(issuers); err != nil {
			m.log.Warn("deletion of unused issuer keys failed", "err", err)
		}
		for _, i := range issuers {
			if running[i.source] == nil {
				running[i.source] = start(ctx, i.source)
			}
		}
	}
}

func start(ctx context.Context, s *keySource) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.run(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

// removeOtherKeys deletes the saved keys of removed issuers, which must not become valid again later.
func (m *Manager) removeOtherKeys(keep []issuer) error {
	entries, err := os.ReadDir(m.opts.KeysDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		file := filepath.Join(m.opts.KeysDir, e.Name())
		used := slices.ContainsFunc(keep, func(i issuer) bool { return i.source.file == file })
		if !used && filepath.Ext(file) == ".json" {
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}

// Check is the health check of the keys. It warns if the last fetch of an issuer has failed, and
// fails if that issuer has no earlier keys.
func (m *Manager) Check() error {
	var errs []error
	usable := true
	for _, i := range m.current.Load().issuers {
		switch state := i.source.state.Load(); {
		case state.err == nil:
		case len(state.keys.byID) == 0:
			usable = false
			errs = append(errs, fmt.Errorf("issuer %q has no keys, so its JWTs get status 503: %w", i.Name, state.err))
		default:
			errs = append(errs, fmt.Errorf("issuer %q uses its last known keys: %w", i.Name, state.err))
		}
	}
	if usable {
		return health.AsWarning(errors.Join(errs...))
	}
	return errors.Join(errs...)
}

// CheckFiles loads the files that the issuers refer to. It sends no request.
func (m *Manager) CheckFiles(ctx context.Context) error {
	var errs []error
	for _, i := range m.current.Load().issuers {
		_, err := i.source.newClient()
		if err == nil && i.JWKSFile != "" {
			_, err = i.source.fetch(ctx)
		}
		if err == nil && i.Login != nil {
			_, err = i.Login.secret()
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("issuer %q: %w", i.Name, err))
		}
	}
	return errors.Join(errs...)
}
