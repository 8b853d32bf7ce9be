package usageseries

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/tenant"
)

// The series from which a new owner restores the history of a slice.
const (
	silentSeries     = "client_silent_seconds"
	continuousSeries = "client_continuous_seconds"
	lagSeries        = "client_lag_seconds"
	// sliceSeries is written last, so it marks a minute in which all clients of the slice were stored.
	sliceSeries = "continuous_tenants"
)

// readTimeout bounds each read that may need the bucket, so that an outage leaves time for the writes.
const readTimeout = 10 * time.Second

// sliceHealth is the result of the last minute for one slice. It is immutable.
type sliceHealth struct {
	history map[string][]datahealth.Client
	// failedRuns is not stored, so a new owner counts from 0.
	failedRuns map[string]map[string]datahealth.FailedRuns
	// transient holds the series that need a stale marker when they end.
	transient []sample
}

// History returns the clients of a tenant, or nil if another process records them. The result must not be modified.
func (r *Recorder) History(tenantID string) []datahealth.Client {
	if h := r.healthOf(tenant.SliceOf(tenantID)); h != nil {
		return h.history[tenantID]
	}
	return nil
}

// FailedRuns is like History, for the failing batch jobs of a tenant.
func (r *Recorder) FailedRuns(tenantID string) map[string]datahealth.FailedRuns {
	if h := r.healthOf(tenant.SliceOf(tenantID)); h != nil {
		return h.failedRuns[tenantID]
	}
	return nil
}

func (r *Recorder) healthOf(slice int) *sliceHealth {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.health[slice]
}

func (r *Recorder) setHealth(slice int, h *sliceHealth) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.health[slice] = h
}

// recordHealth writes the data health of one slice. Counters advance by one minute per call, so the time in
// which no ruler was recording does not count as silence.
func (r *Recorder) recordHealth(
	ctx context.Context, minute time.Time, slice int, deletions func() map[string]tenantdeletion.Mark,
) error {
	observation, last := r.src.Health(ctx, slice), r.healthOf(slice)
	next := &sliceHealth{history: map[string][]datahealth.Client{}}
	if last == nil { // New counters would overwrite the history that could not be read.
		for id, t := range datahealth.Assess(observation, nil, 0) {
			next.transient = appendProblems(next.transient, id, t)
		}
		return r.write(ctx, minute, next.transient)
	}

	var counters []sample
	var untracked error
	observation.FailedRuns, next.failedRuns = last.failedRuns, map[string]map[string]datahealth.FailedRuns{}
	for id, t := range datahealth.Assess(observation, last.history, time.Minute) {
		t.Clients = slices.DeleteFunc(t.Clients, func(c datahealth.Client) bool {
			return c.State == datahealth.Silent && endedByDeletion(c, deletions()[id], minute)
		})
		next.transient = appendProblems(next.transient, id, t)
		if len(t.Clients) > 0 {
			next.history[id] = t.Clients
		}
		if t.Untracked && untracked == nil {
			untracked = fmt.Errorf("too many tenants to track their clients, such as %s", id)
		}
		if len(t.FailedRuns) > 0 {
			next.failedRuns[id] = t.FailedRuns
		}
		for _, c := range t.Clients {
			counters = append(counters, clientSample(silentSeries, id, c, c.SilentSeconds),
				clientSample(continuousSeries, id, c, c.ContinuousSeconds))
		}
	}
	if len(next.history) > 0 {
		next.transient = appendSliceTotals(next.transient, slice, next.history)
	}

	r.setHealth(slice, next)
	samples := slices.Concat(counters, staleMarkers(last.transient, next.transient), next.transient)
	return errors.Join(r.write(ctx, minute, samples), untracked)
}

// appendSliceTotals appends the series that show whether most tenants fell silent together. Only proven clients
// count, because short-lived tenants must not suppress the alerts of others.
func appendSliceTotals(to []sample, slice int, history map[string][]datahealth.Client) []sample {
	var continuous int
	var silences []int
	for _, known := range history {
		var latest *datahealth.Client
		for i, c := range known {
			if c.Proven() && (latest == nil || c.SilentSeconds < latest.SilentSeconds) {
				latest = &known[i]
			}
		}
		if latest == nil {
			continue
		}
		continuous++
		if latest.State == datahealth.Silent {
			silences = append(silences, latest.SilentSeconds)
		}
	}

	add := func(name string, value int) {
		to = append(to, newSample(name, tenant.System, float64(value), "slice", strconv.Itoa(slice)))
	}
	if 2*len(silences) > continuous {
		slices.Sort(silences)
		add("common_silence_seconds", silences[(len(silences)-1)/2])
	}
	add("silent_tenants", len(silences))
	add(sliceSeries, continuous)
	return to
}

// appendProblems appends the series that exist only during a problem. Alerts read only these series, so their
// cost does not grow with the number of healthy tenants.
func appendProblems(to []sample, id string, t *datahealth.Tenant) []sample {
	for _, c := range t.Clients {
		if c.State == datahealth.Silent {
			to = append(to, clientSample("client_overdue_seconds", id, c, c.SilentSeconds))
		} else if c.OffTime() && !t.Paused {
			to = append(to, clientSample(lagSeries, id, c, c.LagSeconds))
		}
	}
	for _, f := range t.Rejections {
		if f.Fault {
			to = append(to, newSample("rejected_requests_per_minute", id, float64(f.Requests),
				"credential", f.Credential, "reason", f.Reason))
		}
	}
	for _, e := range t.ExpiringTokens {
		to = append(to, newSample("token_expiry_seconds", id, float64(e.Seconds), "credential", e.Credential))
	}
	for _, p := range t.Problems {
		to = append(to, newSample(string(p.Kind), id, p.Value, "reason", p.Reason))
	}
	return to
}

// clientSample avoids the label name "cluster", which usually identifies the Duramen cluster in alerts.
func clientSample(name, tenantID string, c datahealth.Client, seconds int) sample {
	return newSample(name, tenantID, float64(seconds), "credential", c.Credential, "client_cluster", c.Cluster)
}

// endedByDeletion reports whether a silent client has not written since its tenant was deleted.
func endedByDeletion(c datahealth.Client, mark tenantdeletion.Mark, now time.Time) bool {
	return mark.DeletionTime != 0 && (!mark.Finished() || mark.FinishedTime >= now.Unix()-int64(c.SilentSeconds))
}

// readDeletions returns no marks if the bucket is unavailable, because silent clients must still be reported.
func (r *Recorder) readDeletions(ctx context.Context) map[string]tenantdeletion.Mark {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	marks, err := r.src.Deletions(ctx)
	if err != nil {
		r.log.Warn("clients of deleted tenants may be reported as silent", "err", err)
	}
	return marks
}
