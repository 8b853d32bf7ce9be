package state

import (
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// maxPastPeriods limits Alert.Past. Further periods are joined with the oldest one.
const maxPastPeriods = 8

// Period is a time range in which an alert fired. It includes Start and excludes End.
type Period struct {
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// Alert is the latest version of an alert. The embedded fields come from the sender. The other times
// are arrival times, which determine when notifications are due.
type Alert struct {
	model.Alert

	UpdatedAt time.Time `json:"updatedAt"`
	FirstSeen time.Time `json:"firstSeen"`
	// EndedAt is when the resolution arrived, or when the alert expired. It is zero until then.
	EndedAt time.Time `json:"endedAt,omitzero"`
	// Past holds the earlier periods, oldest first. They determine what the alert inhibited at the time.
	Past []Period `json:"past,omitempty"`
}

// NewAlert returns the record of an alert that arrives now.
func NewAlert(a model.Alert, now time.Time) *Alert {
	record := &Alert{Alert: a, UpdatedAt: now, FirstSeen: now}
	if !a.EndsAt.After(now) {
		record.EndedAt = now
	}
	return record
}

// End returns when the alert stops firing. A missing resend does not end it before hold, which may be zero.
func (a *Alert) End(hold time.Time) time.Time {
	if !a.EndedAt.IsZero() {
		return a.EndedAt
	}
	return timecmp.Later(a.EndsAt, hold)
}

// Periods returns the past periods and the current one. See End for hold.
func (a *Alert) Periods(hold time.Time) []Period {
	return append(slices.Clip(a.Past), Period{a.FirstSeen, a.End(hold)})
}

// Bytes estimates the size of the record, in memory or as JSON.
func (a *Alert) Bytes() int64 {
	return recordBytes + LabelBytes(a.Labels) + LabelBytes(a.Annotations) + rulememory.JSONBytes(a.GeneratorURL) +
		pairBytes*int64(len(a.Past))
}

func (a *Alert) updated() time.Time { return a.UpdatedAt }

// samePeriods reports whether b differs from a at most as a resend does.
func (a *Alert) samePeriods(b *Alert) bool {
	return a.FirstSeen.Equal(b.FirstSeen) && a.EndedAt.Equal(b.EndedAt) && len(a.Past) == len(b.Past)
}

// mergeAlerts returns the newer version, with the periods of the older one. It returns own if nothing changes.
func mergeAlerts(own, other *Alert) *Alert {
	older, newer := other, own
	if order := other.UpdatedAt.Compare(own.UpdatedAt); order > 0 || order == 0 && !other.EndedAt.IsZero() {
		older, newer = own, other
	}
	if n := len(newer.Past); n > 0 && !older.FirstSeen.After(newer.Past[n-1].End) {
		return newer // The older version belongs to a past period.
	}

	merged := *newer
	merged.Labels = own.Labels // The labels are equal, and groups may refer to the old strings.
	overlaps := !older.End(time.Time{}).Before(newer.FirstSeen)
	// A stored copy has an outdated EndsAt, because resends are not saved.
	resent := older.EndedAt.IsZero() && older.StartsAt.Equal(newer.StartsAt)
	resolvedAgain := !older.EndedAt.IsZero() && !newer.EndedAt.IsZero() && older.EndsAt.Equal(newer.EndsAt)
	if overlaps || resent || resolvedAgain {
		merged.StartsAt = timecmp.Earlier(older.StartsAt, newer.StartsAt)
		merged.FirstSeen = timecmp.Earlier(older.FirstSeen, newer.FirstSeen)
		if resolvedAgain {
			merged.EndedAt = timecmp.Earlier(older.EndedAt, newer.EndedAt)
		}
		if len(newer.Past) == 0 {
			merged.Past = older.Past
		}
	} else {
		merged.Past = older.Periods(time.Time{})
	}
	if len(merged.Past) > maxPastPeriods {
		merged.Past[1].Start = merged.Past[0].Start
		merged.Past = merged.Past[1:]
	}

	if merged.UpdatedAt.Equal(own.UpdatedAt) && merged.StartsAt.Equal(own.StartsAt) && merged.samePeriods(own) {
		return own
	}
	return &merged
}
