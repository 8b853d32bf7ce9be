package httpserver

import (
	"log"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// These limits let an operator see the first attempts of a misconfigured client, and a sample of the rest.
const (
	errorLogBurst    = 10
	errorLogInterval = 10 * time.Second
)

// errorLog limits the rate at which net/http logs errors. A client without a token can cause one
// error with each TLS handshake or HTTP/2 connection.
type errorLog struct {
	log        *slog.Logger
	limit      *rate.Limiter
	suppressed atomic.Int64 // errors since the last log line
}

// newErrorLog returns a logger for http.Server.ErrorLog.
func newErrorLog(to *slog.Logger) *log.Logger {
	return log.New(&errorLog{log: to, limit: rate.NewLimiter(rate.Every(errorLogInterval), errorLogBurst)}, "", 0)
}

// Write receives one message per call.
func (l *errorLog) Write(message []byte) (int, error) {
	if l.limit.Allow() {
		l.log.Warn("http server error", "err", strings.TrimSpace(string(message)), "suppressed", l.suppressed.Swap(0))
	} else {
		l.suppressed.Add(1)
	}
	return len(message), nil
}
