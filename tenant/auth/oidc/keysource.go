package oidc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// refreshInterval bounds how long a key is accepted after its issuer has withdrawn it.
	refreshInterval = 5 * time.Minute
	// retryInterval is the time after a failed fetch, and between two fetches for unknown key IDs.
	retryInterval = 30 * time.Second
	// maxFetchWait bounds how long a request waits for a fetch.
	maxFetchWait = 3 * time.Second
)

// keyState is the result of the last fetch.
type keyState struct {
	// keys is empty if no keys are known. The pointer changes only if the content does.
	keys *keySet
	// confirmed is the start of the last fetch if it has succeeded, and otherwise the zero time.
	confirmed time.Time
	err       error // of the fetch, or of saving the keys
}

// keySource keeps the keys of one issuer up to date.
type keySource struct {
	origin

	file    string // holds the last keys; "" if they are not saved
	now     func() time.Time
	log     *slog.Logger
	fetches *prometheus.CounterVec
	state   atomic.Pointer[keyState]
	saved   *keySet // the content of file; used only by run
	wake    chan struct{}

	mu         sync.Mutex
	pending    chan struct{} // closed when the requested or running fetch ends; nil if there is none
	lastDemand time.Time
}

// restore sets the initial state to the keys on disk, if any.
func (s *keySource) restore() {
	var doc document
	err := fsutil.ReadJSON(s.file, &doc)
	if err == nil {
		s.saved, err = parseKeySet(doc)
	}
	if err != nil {
		s.saved = &keySet{}
		if !errors.Is(err, fs.ErrNotExist) {
			s.log.Warn("saved issuer keys are unreadable", "err", err)
		}
	}
	s.state.Store(&keyState{keys: s.saved})
}

func (s *keySource) run(ctx context.Context) {
	for {
		s.beginFetch()
		interval := refreshInterval
		if !s.update(ctx) {
			interval = retryInterval
		}
		s.endFetch()
		if service.WaitOrWake(ctx, interval, s.wake) != nil {
			return
		}
	}
}

func (s *keySource) beginFetch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending == nil {
		s.pending = make(chan struct{})
	}
	select {
	case <-s.wake: // This fetch serves the demand.
	default:
	}
}

func (s *keySource) endFetch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.pending)
	s.pending = nil
}

// update fetches and saves the keys, and reports whether both have succeeded.
func (s *keySource) update(ctx context.Context) bool {
	previous, began := s.state.Load(), s.now()
	keys, err := s.fetch(ctx)
	if ctx.Err() != nil {
		s.state.Store(&keyState{keys: previous.keys})
		return false
	}
	if err != nil {
		s.fetches.WithLabelValues(resultFailure).Inc()
		s.log.Warn("fetch of issuer keys failed", "err", err)
		s.state.Store(&keyState{keys: previous.keys, err: err})
		return false
	}

	s.fetches.WithLabelValues(resultSuccess).Inc()
	if reflect.DeepEqual(keys.document, previous.keys.document) {
		keys = previous.keys
	} else {
		s.log.Info("issuer keys loaded")
	}
	if err = s.save(keys); err != nil {
		err = fmt.Errorf("save the keys: %w", err)
	}
	s.state.Store(&keyState{keys, began, err})
	return err == nil
}

func (s *keySource) save(keys *keySet) error {
	if s.file == "" || keys == s.saved {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(s.file), 0o755); err != nil {
		return err
	}
	if err := fsutil.WriteJSON(s.file, keys.document); err != nil {
		return err
	}
	s.saved = keys
	return nil
}

// refresh waits for the running fetch, or starts a fetch if the rate allows it. fetched is true if a
// fetch has ended.
func (s *keySource) refresh(ctx context.Context) (fetched bool) {
	s.mu.Lock()
	if s.pending == nil && time.Since(s.lastDemand) >= retryInterval {
		s.pending = make(chan struct{})
		s.lastDemand = time.Now()
		s.wake <- struct{}{} // The buffer is empty while pending is nil.
	}
	pending := s.pending
	s.mu.Unlock()

	if pending != nil {
		select {
		case <-pending:
			return true
		case <-time.After(maxFetchWait):
		case <-ctx.Done():
		}
	}
	return false
}
