package backtest

import (
	"cmp"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	defaultRange = 30 * 24 * time.Hour
	// maxSteps allows the default range at the shortest interval.
	maxSteps = 3_000_000
	// maxDuration and maxUnixSeconds ensure that no difference of times overflows.
	maxDuration    = 366 * 24 * time.Hour
	maxUnixSeconds = 1 << 32
	// retentionMargin separates the first query from expired samples, for which absent() would fire.
	retentionMargin = 5 * time.Minute
)

// schedule holds the evaluation times of a backtest, which are whole milliseconds.
type schedule struct {
	start            time.Time
	interval, offset time.Duration
	steps            int
}

// at returns the evaluation time of a step.
func (s *schedule) at(step int) time.Time { return s.start.Add(time.Duration(step) * s.interval) }

// queryTime returns the time for which a step evaluates the expression.
func (s *schedule) queryTime(step int) time.Time { return s.at(step).Add(-s.offset) }

// skipTo removes the steps that query a time before t, and reports whether there were any.
func (s *schedule) skipTo(t time.Time) bool {
	if !t.After(s.queryTime(0)) {
		return false
	}
	n := int((t.Sub(s.queryTime(0)) + s.interval - 1) / s.interval)
	s.start = s.at(n)
	s.steps -= n
	return true
}

// parseSchedule parses the form of r, and returns the requested evaluations that the tenant's limits allow.
func (h *Handler) parseSchedule(r *http.Request, tenantID string) (_ schedule, warnings []string, _ error) {
	if err := r.ParseForm(); err != nil {
		return schedule{}, nil, errkind.New(errkind.Invalid, "parse request parameters: %w", err)
	}
	limits, now := h.opts.Limits, h.opts.Now()
	interval, intervalErr := durationParam(r.Form, "interval", h.opts.Interval, time.Second)
	offset, offsetErr := durationParam(r.Form, "query_offset", limits.For(tenantID).RuleQueryOffset, 0)
	end, endErr := timeParam(r.Form, "end", now)
	if end.After(now) {
		end = now
	}
	start, startErr := timeParam(r.Form, "start", end.Add(-defaultRange))
	if err := cmp.Or(intervalErr, offsetErr, endErr, startErr); err != nil {
		return schedule{}, nil, err
	}
	if start = start.Truncate(time.Millisecond).UTC(); start.After(end) {
		return schedule{}, nil, errkind.New(errkind.Invalid, "start must not be after end or in the future")
	}

	s := schedule{start: start, interval: interval, offset: offset, steps: int(end.Sub(start)/interval) + 1}
	if d := limits.For(tenantID).MaxQueryLength; d > 0 && s.skipTo(s.queryTime(s.steps-1).Add(-d)) {
		warnings = append(warnings,
			fmt.Sprintf("the time range was shortened to %s (max_query_length)", model.Duration(d)))
	}
	if d := limits.For(tenantID).RetentionPeriod; d > 0 && s.skipTo(now.Add(retentionMargin-d)) {
		warnings = append(warnings,
			fmt.Sprintf("the time range was shortened to the retention period of %s", model.Duration(d)))
	}
	if limits.For(tenantID).RetentionRules.StageAt(s.queryTime(0).UnixMilli(), now.UnixMilli()) != nil {
		warnings = append(warnings, "retention by selector has expired some series in a part of the time range")
	}

	switch {
	case s.steps <= 0:
		return s, nil, errkind.New(errkind.Unprocessable, "the time range is outside of the retention period")
	case s.steps > maxSteps:
		return s, nil, errkind.New(errkind.Unprocessable, "backtest has %d evaluations, which exceeds the limit of "+
			"%d; use a shorter time range or a longer interval", s.steps, maxSteps)
	}
	return s, warnings, nil
}

func timeParam(form url.Values, name string, fallback time.Time) (time.Time, error) {
	text := form.Get(name)
	if text == "" {
		return fallback, nil
	}
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds >= 0 && seconds <= maxUnixSeconds {
		return time.UnixMilli(int64(math.Round(seconds * 1000))), nil
	}
	if t, err := time.Parse(time.RFC3339Nano, text); err == nil && t.Unix() >= 0 {
		return t, nil
	}
	return time.Time{}, errkind.New(errkind.Invalid,
		"%s is %.50q; must be a time since 1970 in Unix seconds or RFC 3339", name, text)
}

func durationParam(form url.Values, name string, fallback, minimum time.Duration) (time.Duration, error) {
	text := form.Get(name)
	if text == "" {
		return fallback.Truncate(time.Millisecond), nil
	}
	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil {
		var d model.Duration
		d, err = model.ParseDuration(text)
		seconds = time.Duration(d).Seconds()
	}
	if err == nil && seconds >= minimum.Seconds() && seconds <= maxDuration.Seconds() {
		return time.Duration(math.Round(seconds*1000)) * time.Millisecond, nil
	}
	return 0, errkind.New(errkind.Invalid, "%s is %.50q; must be a duration between %s and 1y", name, text, minimum)
}
