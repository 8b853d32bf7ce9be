package distributor

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

const (
	// limitWindow is how long the health check CheckLimits keeps warning after a tenant has
	// exceeded a limit. It is long enough that the warning does not flap if a client writes only
	// once a minute.
	limitWindow = 2 * time.Minute
	// retryWindow is how long CheckRetries keeps warning. The retries after one crash must not fire an alert.
	retryWindow = 2 * time.Minute
	// mergeWindow is how long CheckStreams keeps warning. It is long enough to fire an alert.
	mergeWindow = 5 * time.Minute
	// warningWindow is how long Problems reports any other warning. One request must be enough to fire an
	// alert, because one histogram with a reduced resolution already causes a false counter reset.
	warningWindow = 15 * time.Minute
	// limitLogInterval is the minimum time between log lines for one tenant and limit.
	limitLogInterval = time.Minute
)

// CheckWrites is the health check that fails if writes keep failing or make no progress.
func (d *Distributor) CheckWrites() error { return d.writes.Check() }

// CheckLimits is the health check that warns while tenants exceed their rate limit or series limit.
// It does not name the tenants, because every tenant can see the result.
func (d *Distributor) CheckLimits() error {
	now := d.now()
	var rateLimited, seriesLimited int
	for _, t := range d.tenants.All() {
		if t.rateLimit.recent(now, limitWindow) {
			rateLimited++
		}
		if t.seriesLimit.recent(now, limitWindow) {
			seriesLimited++
		}
	}

	describe := func(limit string, tenants int) error {
		if tenants == 0 {
			return nil
		}
		return fmt.Errorf("samples are being rejected because %s is exceeded (affected tenants: %d); see "+
			"the Tenants page of the web UI", limit, tenants)
	}
	return health.AsWarning(errors.Join(describe("the limit ingestion_rate", rateLimited),
		describe("the limit max_global_series_per_user or max_series_per_metric, or the share of an ingester's memory,",
			seriesLimited)))
}

// CheckStreams is the health check that warns after several streams were stored as one series. Like CheckLimits,
// it does not name the tenants.
func (d *Distributor) CheckStreams() error {
	return d.checkWarnings(ingesterapi.WarningMergedStreams, mergeWindow, "different streams are stored as one series")
}

// CheckRetries is the health check that warns after a sample was taken for a retry without proof.
func (d *Distributor) CheckRetries() error {
	return d.checkWarnings(ingesterapi.WarningUnverifiedRetry, retryWindow,
		"samples that equal a stored sample were taken for retries, but may be other points")
}

// checkWarnings returns a health warning about the problem if a recent request had a warning with the reason.
func (d *Distributor) checkWarnings(reason string, window time.Duration, problem string) error {
	affected := 0
	for _, t := range d.tenants.All() {
		hits, ok := t.warnings.Load(reason)
		if ok && hits.(*limitHits).recent(d.now(), window) {
			affected++
		}
	}
	if affected == 0 {
		return nil
	}
	return health.AsWarning(fmt.Errorf("%s (affected tenants: %d); search the log for %s", problem, affected, reason))
}

// recordRateLimited counts and logs a request that the rate limit has rejected.
func (d *Distributor) recordRateLimited(t *tenantState, samples int) {
	now := d.now()
	t.rejections.limited.Add(1, now)
	d.metrics.rateLimited.WithLabelValues(t.id).Add(float64(samples))
	if unlogged, due := t.rateLimit.add(samples, now); due {
		d.log.Warn("samples rejected by the rate limit", "tenant", t.id, "samples", unlogged,
			"ingestion_rate", d.rateLimit(d.limits.For(t.id)))
	}
}

// recordDiscarded counts discarded samples by reason. It also logs the samples that exceeded the
// series limit.
func (d *Distributor) recordDiscarded(t *tenantState, discarded []Rejection) {
	now := d.now()
	t.rejections.record(discarded, now)
	for _, f := range discarded {
		d.metrics.discarded.WithLabelValues(t.id, string(f.Reason)).Add(float64(f.Samples))
		if f.Reason != ingesterapi.ReasonSeriesLimit && f.Reason != ingesterapi.ReasonPerMetricSeriesLimit {
			continue
		}
		if unlogged, due := t.seriesLimit.add(f.Samples, now); due {
			d.log.Warn("samples discarded by the series limit", "tenant", t.id, "samples", unlogged,
				"example", shorten(f.Example, maxKeptExample))
		}
	}
}

// recordWarnings counts and logs the warnings of a request, because some clients ignore the response.
func (d *Distributor) recordWarnings(t *tenantState, warnings []remotewrite.Warning) {
	for _, w := range warnings {
		d.metrics.warnings.WithLabelValues(w.Reason).Inc()
		hits, _ := t.warnings.LoadOrStore(w.Reason, &limitHits{})
		if _, due := hits.(*limitHits).add(1, d.now()); due {
			hits.(*limitHits).example.Store(shorten(w.Text, maxKeptExample))
			d.log.Warn("write accepted with a warning", "tenant", t.id, "reason", w.Reason, "warning", w.Text)
		}
	}
}

// limitHits records when a tenant last exceeded one limit, and throttles the log. It is safe for concurrent use.
type limitHits struct {
	example atomic.Value // text of the last logged warning

	mu           sync.Mutex
	last, logged time.Time
	unlogged     int // samples rejected since the last log line
}

// add records that a tenant limit rejected the given number of samples. If it is time to log the
// rejections again, add returns the number of samples rejected since the previous log line, and
// true. Otherwise it returns 0 and false.
func (h *limitHits) add(samples int, now time.Time) (unlogged int, due bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last = now
	h.unlogged += samples
	if now.Sub(h.logged) < limitLogInterval {
		return 0, false
	}
	unlogged = h.unlogged
	h.logged, h.unlogged = now, 0
	return unlogged, true
}

func (h *limitHits) recent(now time.Time, window time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return now.Sub(h.last) < window
}
