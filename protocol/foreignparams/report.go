package foreignparams

import (
	"fmt"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/health"
)

// warningPeriod is shorter than the delay of the health check's alert, so that one request does not fire it.
const warningPeriod = 3 * time.Minute

// Filter rejects unsupported parameters. It reports rejected writes to the operator, because agents drop
// their samples after status 400. It is safe for concurrent use.
type Filter struct {
	log      *slog.Logger
	throttle rate.Sometimes
	writes   prometheus.Counter
	last     atomic.Pointer[rejectedWrite]
}

type rejectedWrite struct {
	parameter string
	at        time.Time
}

// NewFilter returns a Filter, and registers its metric with reg.
func NewFilter(log *slog.Logger, reg prometheus.Registerer) *Filter {
	return &Filter{
		log: log, throttle: rate.Sometimes{Interval: time.Minute},
		writes: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_http_unsupported_parameter_writes_total",
			Help: "Total number of write requests that were rejected because of an unsupported URL parameter.",
		}),
	}
}

func (f *Filter) reportWrite(r *http.Request, parameter string) {
	f.writes.Inc()
	f.last.Store(&rejectedWrite{parameter, time.Now()})
	f.throttle.Do(func() {
		f.log.Warn("write rejected because of an unsupported parameter", "parameter", parameter, "client", r.RemoteAddr)
	})
}

// Check is the health check that warns while writes are rejected.
func (f *Filter) Check() error {
	last := f.last.Load()
	if last == nil || time.Since(last.at) > warningPeriod {
		return nil
	}
	return health.AsWarning(fmt.Errorf("writes with the parameter %s are rejected; the log names the client",
		last.parameter))
}
