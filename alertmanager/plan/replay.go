package plan

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
)

// PastAlert is an alert with the periods in which it fired.
type PastAlert struct {
	Labels  model.LabelSet
	Periods []state.Period
}

// Count returns how many notifications each receiver would have got before end, if only these alerts had
// fired and nothing had been silenced. See New for reserve. The errors come from reserve or ctx.
func Count(
	ctx context.Context, config *amconfig.Config, alerts []PastAlert, end time.Time, reserve func(int64) error,
) (map[string]int, error) {
	var arrivals []*state.Alert
	for _, past := range alerts {
		for _, p := range past.Periods {
			a := model.Alert{Labels: past.Labels, StartsAt: p.Start, EndsAt: p.End}
			arrivals = append(arrivals, state.NewAlert(a, p.Start))
		}
	}
	slices.SortFunc(arrivals, func(a, b *state.Alert) int { return a.FirstSeen.Compare(b.FirstSeen) })

	var store state.Store
	var now, next, pruned time.Time
	p, counts := New(config, &store, reserve), map[string]int{}
	canceled := func() bool { return ctx.Err() != nil }
	for len(arrivals) > 0 || !next.IsZero() {
		if now = next; len(arrivals) > 0 && (next.IsZero() || arrivals[0].FirstSeen.Before(next)) {
			now = arrivals[0].FirstSeen
		}
		if !now.Before(end) {
			break
		}
		if now.Sub(pruned) > state.MaxLateness {
			pruned = now
			p.Apply(store.PruneAlerts(now, time.Time{}, func(model.Fingerprint) bool { return false }, p.InUse))
		}
		arrived := map[model.Fingerprint]*state.Alert{}
		for ; len(arrivals) > 0 && !arrivals[0].FirstSeen.After(now); arrivals = arrivals[1:] {
			arrived[arrivals[0].Labels.Fingerprint()] = arrivals[0]
		}
		p.Apply(store.Merge(state.State{Alerts: arrived}, now))
		if !p.Index(now, canceled) || canceled() {
			break
		}
		if err := p.Err(); err != nil {
			return nil, err
		}

		var due []*Stream
		v, log := p.At(now, time.Time{}), map[string]*state.Entry{}
		due, next, _ = v.Due(canceled)
		for _, s := range due {
			if n, ok := v.Notification(s.Key); ok {
				n.Entry.SentAt, log[s.Key] = now, &n.Entry
				counts[s.Integration.Receiver] += min(len(n.Alerts), 1)
			}
		}
		p.Apply(store.Merge(state.State{Log: log}, now))
	}
	return counts, ctx.Err()
}
