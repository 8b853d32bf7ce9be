package api

import (
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// Bounds of one deletion. All of a tenant's are in each version of its manifest, and each query looks at them.
const (
	maxSelectors     = 100
	maxSelectorBytes = 16 << 10
)

// deletionPath is what the path of one deletion begins with.
const deletionPath = "admin/tsdb/deletions/"

// deleteSeries hides the samples of the series that one of the match[] selects, from start to end, both inclusive, and has
// the compactor take them out of the blocks.
func (a *API) deleteSeries(r *http.Request, tenantID string) (any, error) {
	now := a.now().UnixMilli()
	d, err := a.deletionOf(r, now)
	if err != nil || d.MinTime > d.MaxTime {
		return nil, err // what is yet to come is not deleted
	}
	m, err := a.storage.NewestManifest(r.Context(), tenantID)
	if err == nil && m.Version == 0 { // a deletion makes the first version, which must not lack blocks
		err = a.storage.CheckUnlisted(r.Context(), tenantID)
	}
	if err != nil {
		return nil, err
	}
	if most := a.limits.MaxDeletions(tenantID); most > 0 && len(m.Deletions) >= most {
		return nil, errkind.New(errkind.Unprocessable, "tenant %s has %d deletions that are not done or younger than %s; the "+
			"limit max_deletions is %d", tenantID, len(m.Deletions), manifest.RememberDeletions, most)
	}
	recorded, err := a.deleter.Delete(r.Context(), tenantID, d)
	if err != nil {
		return nil, err
	}
	a.log.Info("series deletion recorded", "tenant", tenantID, "deletion", recorded.ID, "selectors", recorded.Selectors,
		"min_time", recorded.MinTime, "max_time", recorded.MaxTime)
	return nil, nil
}

// deletionOf reads a request, with Prometheus' words for what is wrong with it.
func (a *API) deletionOf(r *http.Request, now int64) (manifest.Deletion, error) {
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
	size := 0
	for _, s := range selectors {
		if _, err := a.parser.ParseMetricSelector(s); err != nil {
			return none, invalidParameter("match[]", err)
		}
		size += len(s)
	}
	if len(selectors) > maxSelectors || size > maxSelectorBytes {
		return none, errkind.New(errkind.Invalid, "%d match[] parameters of %d bytes; a deletion may have %d of %d bytes: "+
			"divide it", len(selectors), size, maxSelectors, maxSelectorBytes)
	}
	return manifest.Deletion{
		Selectors: selectors, MinTime: times[0].UnixMilli(), MaxTime: min(times[1].UnixMilli(), now), CreatedAt: now,
	}, nil
}

// cleanTombstones has the compactor work all deletions into the blocks without the usual delay. It does not wait for that.
func (a *API) cleanTombstones(r *http.Request, tenantID string) (any, error) {
	if _, err := a.storage.NewestManifest(r.Context(), tenantID); err != nil {
		return nil, err
	}
	return nil, a.deleter.MarkDeletionsUrgent(r.Context(), tenantID)
}

// listedDeletion is a deletion as the API shows it. Times are in milliseconds since the Unix epoch.
type listedDeletion struct {
	ID        uint64   `json:"id"`
	Match     []string `json:"match"`
	MinTime   int64    `json:"min_time"`
	MaxTime   int64    `json:"max_time"`
	CreatedAt int64    `json:"created_at"`
	Urgent    bool     `json:"urgent"`
	// RemainderOf is the ID of the cancelled deletion that had already erased these samples, or 0.
	RemainderOf uint64 `json:"remainder_of,omitempty"`
	// PendingBlocks are those that may still hold what was deleted.
	PendingBlocks int `json:"pending_blocks"`
}

func (a *API) listDeletions(r *http.Request, tenantID string) (any, error) {
	m, err := a.storage.NewestManifest(r.Context(), tenantID)
	if err != nil {
		return nil, err
	}
	out := make([]listedDeletion, len(m.Deletions))
	for i, d := range m.Deletions {
		out[i] = listedDeletion{
			ID: d.ID, Match: d.Selectors, MinTime: d.MinTime, MaxTime: d.MaxTime, CreatedAt: d.CreatedAt, Urgent: d.Urgent,
			RemainderOf: d.RemainderOf, PendingBlocks: len(m.PendingBlocks(d.ID)),
		}
	}
	return out, nil
}

// cancelDeletion shows again what a deletion hides and is still there.
func (a *API) cancelDeletion(r *http.Request, tenantID string) (any, error) {
	text := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]
	id, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return nil, errkind.New(errkind.Invalid, "%q is not the number of a deletion", text)
	}
	m, err := a.storage.NewestManifest(r.Context(), tenantID)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(m.Deletions, func(d manifest.Deletion) bool { return d.ID == id }) {
		return nil, errkind.New(errkind.NotFound, "tenant %s has no deletion %d", tenantID, id)
	}
	if err := a.deleter.CancelDeletion(r.Context(), tenantID, id); err != nil {
		return nil, err
	}
	a.log.Info("series deletion cancelled", "tenant", tenantID, "deletion", id)
	return nil, nil
}

func invalidParameter(name string, err error) error {
	return errkind.New(errkind.Invalid, "invalid parameter %q: %w", name, err)
}

// parseTime reads a time as Prometheus' API does: seconds since the Unix epoch, or RFC 3339.
func parseTime(text string, absent time.Time) (t time.Time, ok bool) {
	if text == "" {
		return absent, true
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
	for _, end := range []time.Time{v1.MinTime, v1.MaxTime} { // whose years the standard library writes and does not read
		if text == end.Format(time.RFC3339Nano) {
			return end, true
		}
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	return t, err == nil
}
