package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
)

// These limits apply to one series deletion. Every manifest version contains all deletions of its
// tenant, and every query checks them, so they must stay small.
const (
	maxSelectors     = 100
	maxSelectorBytes = 16 << 10
)

// maxDeletionBytes limits the memory for parsing and encoding all deletions of a tenant. matcherBytes is the
// size of a parsed matcher without its text.
const (
	maxDeletionBytes = 8 << 20
	matcherBytes     = 100
)

// deletionPath is the URL path prefix for one series deletion request. The ID of the request
// follows it.
const deletionPath = "admin/tsdb/deletions/"

// deleteSeries handles admin/tsdb/delete_series. It records a deletion of the samples in [start,
// end] of all series that match any match[] parameter. Queries hide these samples immediately, and
// the compactor removes them from blocks later.
func (a *API) deleteSeries(r *http.Request, tenantID string) (any, error) {
	now := a.now().UnixMilli()
	d, err := a.parseDeletion(r, now)
	if err != nil || d.MinTime > d.MaxTime {
		return nil, err // A range that lies entirely in the future deletes nothing.
	}

	m, err := a.storage.NewestManifest(r.Context(), tenantID)
	// The deletion would create the first manifest version, which must list all existing blocks.
	if err == nil && m.Version == 0 {
		err = a.storage.CheckUnlisted(r.Context(), tenantID)
	}
	if err != nil {
		return nil, err
	}
	if limit := a.limits.For(tenantID).MaxDeletions; limit > 0 && len(m.Deletions) >= limit {
		return nil, errkind.New(errkind.Unprocessable,
			"too many deletion requests: tenant %s has %d deletion requests that are pending or newer than %s, and "+
				"the limit is %d (max_deletions); %s",
			tenantID, len(m.Deletions), manifest.RememberDeletions, limit, tenant.RaiseHint)
	}

	if err := checkDeletionCost(append(slices.Clip(m.Deletions), d)); err != nil {
		return nil, err
	}

	recorded, err := a.deleter.Delete(r.Context(), tenantID, d)
	if err != nil {
		return nil, err
	}
	a.log.Info("series deletion recorded", "tenant", tenantID, "deletion", recorded.ID, "selectors", recorded.Selectors,
		"min_time", recorded.MinTime, "max_time", recorded.MaxTime)
	if err := a.announceDeletions(r.Context(), tenantID); err != nil {
		return nil, errkind.New(errkind.Unavailable, "deletion %d is recorded, but it may also hide samples that are "+
			"written later: %w; repeat the request before you write into the range", recorded.ID, err)
	}
	return nil, nil
}

// checkDeletionCost limits the regular expressions of all deletions together like those of one request.
// Queries and compactions compile all of them, and apply them to each series. It also limits their total size.
func checkDeletionCost(deletions []manifest.Deletion) error {
	var selectors []string
	var size int64
	for _, d := range deletions {
		for _, s := range d.Selectors {
			size += engine.TextBytes(s) + matcherBytes*int64(1+strings.Count(s, ","))
			if strings.Contains(s, "~") {
				selectors = append(selectors, s)
			}
		}
	}
	if size > maxDeletionBytes {
		return errkind.New(errkind.Unprocessable, "this deletion and those that are pending or newer than %s are too "+
			"large together: they need %d bytes, and the fixed limit is %d; use fewer selectors, or retry later",
			manifest.RememberDeletions, size, maxDeletionBytes)
	}
	if err := engine.CheckExpressions("", selectors...); err != nil {
		return errkind.New(errkind.Unprocessable, "this deletion and those that are pending or newer than %s are too "+
			"expensive together; use equality matchers, or retry later: %w", manifest.RememberDeletions, err)
	}
	return nil
}

// parseDeletion parses the parameters of a delete_series request. It limits the end of the range to
// now. If Prometheus also rejects the request, the error has the same message.
func (a *API) parseDeletion(r *http.Request, now int64) (manifest.Deletion, error) {
	var none manifest.Deletion
	selectors := r.Form["match[]"]
	if len(selectors) == 0 {
		return none, errkind.New(errkind.Invalid, "no match[] parameter provided")
	}

	times := [2]time.Time{v1.MinTime, v1.MaxTime}
	for i, name := range []string{"start", "end"} {
		var ok bool
		if times[i], ok = parseTime(r.FormValue(name), times[i]); !ok {
			return none, invalidParameter(name, fmt.Errorf(
				"invalid time value for '%s': cannot parse %q to a valid timestamp", name, r.FormValue(name)))
		}
	}
	if err := checkDeletionRange(r, times); err != nil {
		return none, err
	}

	size := 0
	for _, s := range selectors {
		matchers, err := a.parser.ParseMetricSelector(s)
		if err != nil {
			return none, invalidParameter("match[]", err)
		}
		// A selector such as {} or {job=""} often results from an unset variable, and can match all series.
		if !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches("") }) {
			return none, invalidParameter("match[]", errors.New(
				`a selector must contain at least one non-empty matcher; to delete all series, use {__name__=~".+"}`))
		}
		size += len(s)
	}
	if len(selectors) > maxSelectors || size > maxSelectorBytes {
		return none, errkind.New(errkind.Invalid,
			"deletion request is too large: %d match[] parameters with %d bytes exceed the limit of %d parameters "+
				"and %d bytes per deletion; split the request", len(selectors), size, maxSelectors, maxSelectorBytes)
	}

	return manifest.Deletion{
		Selectors: selectors, MinTime: times[0].UnixMilli(), MaxTime: min(times[1].UnixMilli(), now), CreatedAt: now,
	}, nil
}

// checkDeletionRange rejects the mistakes that would silently widen the time range of a deletion.
func checkDeletionRange(r *http.Request, times [2]time.Time) error {
	const lastYear = 9999
	for i, name := range []string{"start", "end"} {
		switch values := r.Form[name]; {
		case slices.Contains(values, "") || len(values) > 1:
			return invalidParameter(name, errors.New("it must have exactly one value, or be omitted"))
		case times[i].Year() > lastYear && !times[i].Equal(v1.MaxTime):
			return invalidParameter(name, errors.New("the time is too large; use seconds instead of milliseconds"))
		}
	}
	// Without a content type of a form, the body is ignored. With that type, JSON becomes a parameter name.
	isJSON := func(name string) bool { return strings.HasPrefix(name, "{") }
	names := slices.Collect(maps.Keys(r.PostForm))
	if r.ContentLength > 0 && len(names) == 0 || slices.ContainsFunc(names, isJSON) {
		return errkind.New(errkind.Invalid, "the request body must be a form; send the parameters in the URL")
	}
	for name := range r.Form { // A client may rely on a parameter such as stop or dry_run.
		if name != "match[]" && name != "start" && name != "end" {
			return errkind.New(errkind.Invalid,
				"unknown parameter %.100q; a deletion has only match[], start and end", name)
		}
	}
	return nil
}

// cleanTombstones handles admin/tsdb/clean_tombstones. It marks all series deletion requests as
// urgent, so that the compactor applies them without the usual delay. It does not wait for the
// compactor.
func (a *API) cleanTombstones(r *http.Request, tenantID string) (any, error) {
	if _, err := a.storage.NewestManifest(r.Context(), tenantID); err != nil {
		return nil, err
	}
	return nil, a.deleter.MarkDeletionsUrgent(r.Context(), tenantID)
}

// listedDeletion is the JSON form of a series deletion. Times are in milliseconds since the Unix
// epoch.
type listedDeletion struct {
	ID        uint64   `json:"id"`
	Match     []string `json:"match"`
	MinTime   int64    `json:"min_time"`
	MaxTime   int64    `json:"max_time"`
	CreatedAt int64    `json:"created_at"`
	Urgent    bool     `json:"urgent"`
	// RemainderOf is set if this entry is left over from a canceled deletion, and covers the
	// samples that were erased before the cancellation. It is the ID of that deletion, or 0.
	RemainderOf uint64 `json:"remainder_of,omitempty"`
	// PendingBlocks is the number of blocks that may still contain deleted samples.
	PendingBlocks int `json:"pending_blocks"`
}

// listDeletions handles admin/tsdb/deletions. It returns the tenant's current series deletion
// requests.
func (a *API) listDeletions(r *http.Request, tenantID string) (any, error) {
	m, err := a.storage.NewestManifest(r.Context(), tenantID)
	if err != nil {
		return nil, err
	}
	out := make([]listedDeletion, len(m.Deletions))
	for i, d := range m.Deletions {
		out[i] = listedDeletion{
			ID:            d.ID,
			Match:         d.Selectors,
			MinTime:       d.MinTime,
			MaxTime:       d.MaxTime,
			CreatedAt:     d.CreatedAt,
			Urgent:        d.Urgent,
			RemainderOf:   d.RemainderOf,
			PendingBlocks: len(m.PendingBlocks(d.ID)),
		}
	}
	return out, nil
}

// cancelDeletion cancels a series deletion. Samples that the compactor has not removed yet become
// visible again.
func (a *API) cancelDeletion(r *http.Request, tenantID string) (any, error) {
	text := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]
	id, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return nil, errkind.New(errkind.Invalid, "invalid deletion ID %q: must be a number", text)
	}

	m, err := a.storage.NewestManifest(r.Context(), tenantID)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(m.Deletions, func(d manifest.Deletion) bool { return d.ID == id }) {
		return nil, errkind.New(errkind.NotFound, "tenant %s has no deletion request with ID %d", tenantID, id)
	}

	if err := a.deleter.CancelDeletion(r.Context(), tenantID, id); err != nil {
		return nil, err
	}
	a.log.Info("series deletion canceled", "tenant", tenantID, "deletion", id)
	_ = a.announceDeletions(r.Context(), tenantID) // The announcement only speeds up the other queriers.
	return nil, nil
}

func (a *API) announceDeletions(ctx context.Context, tenantID string) error {
	if a.opts.AnnounceDeletions == nil {
		return nil
	}
	return a.opts.AnnounceDeletions(ctx, tenantID)
}

func invalidParameter(name string, err error) error {
	return errkind.New(errkind.Invalid, "invalid parameter %q: %w", name, err)
}

// parseTime parses Unix seconds or an RFC 3339 time, as the Prometheus API does. It returns
// fallback if text is empty.
func parseTime(text string, fallback time.Time) (t time.Time, ok bool) {
	if text == "" {
		return fallback, true
	}
	if seconds, err := strconv.ParseFloat(text, 64); err == nil {
		ms := math.Round(seconds * 1000)
		switch {
		case ms <= float64(v1.MinTime.UnixMilli()):
			return v1.MinTime, true
		case ms >= float64(v1.MaxTime.UnixMilli()):
			return v1.MaxTime, true
		}
		return time.UnixMilli(int64(ms)), !math.IsNaN(ms)
	}
	// Package time can format the years of these two values, but cannot parse them.
	for _, end := range []time.Time{v1.MinTime, v1.MaxTime} {
		if text == end.Format(time.RFC3339Nano) {
			return end, true
		}
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	return t, err == nil
}
