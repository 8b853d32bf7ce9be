package oidc

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/health"
)

const (
	// minLoginFailures is the number of consecutive failures that indicate an outage.
	minLoginFailures = 3
	// Failures expire, because a process may get no further login after a repair.
	loginFailureExpiry = time.Hour
	throttlingExpiry   = time.Minute
)

// loginHealth tracks the recent logins of one issuer. It is safe for concurrent use.
type loginHealth struct {
	mu                    sync.Mutex
	failures              int
	err                   error
	failedAt, throttledAt time.Time
}

// record notes whether the token endpoint has returned a usable response.
func (h *loginHealth) record(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.failures = 0
		return
	}
	h.failures++
	h.err, h.failedAt = err, time.Now()
}

func (h *loginHealth) recordThrottling() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.throttledAt = time.Now()
}

func (h *loginHealth) check() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.failures >= minLoginFailures && time.Since(h.failedAt) < loginFailureExpiry:
		return h.err
	case time.Since(h.throttledAt) < throttlingExpiry:
		return errors.New("too many logins; block the client that the log reports with the reason login")
	default:
		return nil
	}
}

// CheckLogins is the health check of the logins. It only warns, because existing tokens still work.
func (m *Manager) CheckLogins() error {
	var errs []error
	for _, i := range m.current.Load().issuers {
		if i.Login == nil {
			continue
		}
		_, err := i.Login.secret()
		if err == nil {
			err = i.logins.check()
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("logins with issuer %q fail: %w", i.Name, err))
		}
	}
	return health.AsWarning(errors.Join(errs...))
}
