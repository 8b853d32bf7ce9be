package amapi

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/go-openapi/strfmt"
	"github.com/prometheus/alertmanager/pkg/labels"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/state"
)

// postedMatcher is a matcher in a request. The library's type would compile its pattern without a bound.
type postedMatcher struct {
	Name, Value string
	IsRegex     bool
	IsEqual     *bool
}

func (m postedMatcher) matchType() labels.MatchType {
	switch negated := m.IsEqual != nil && !*m.IsEqual; {
	case m.IsRegex && negated:
		return labels.MatchNotRegexp
	case m.IsRegex:
		return labels.MatchRegexp
	case negated:
		return labels.MatchNotEqual
	}
	return labels.MatchEqual
}

func (c *call) postSilence(ctx context.Context) error {
	var posted struct {
		ID, CreatedBy, Comment string
		Matchers               []postedMatcher
		StartsAt, EndsAt       strfmt.DateTime
		Annotations            map[string]string
	}
	if err := c.decodeBody(&posted); err != nil {
		return err
	}
	s := state.Silence{
		StartsAt: fromAPITime(posted.StartsAt), EndsAt: fromAPITime(posted.EndsAt),
		CreatedBy: posted.CreatedBy, Comment: posted.Comment, Annotations: toLabelSet(posted.Annotations),
	}
	for _, m := range posted.Matchers {
		s.Matchers = append(s.Matchers, state.Matcher{Type: m.matchType(), Name: m.Name, Value: m.Value})
	}

	id, warning, err := c.tenant.PutSilence(ctx, posted.ID, s)
	if err != nil {
		return err
	}
	c.warn(warning)
	c.warnIfExternal()
	c.response.Body = make([]byte, 0, 100) // Denied memory must not hide that the silence exists.
	return c.writeJSON(object{"silenceID": id})
}

func (c *call) deleteSilence(ctx context.Context) error {
	warning, err := c.tenant.ExpireSilence(ctx, c.ID)
	c.warn(warning)
	return err
}

func (c *call) getSilence(context.Context) error {
	all, err := c.tenant.Silences()
	if all[c.ID] == nil {
		return cmp.Or(err, alertmanager.ErrNoSilence)
	}
	return c.writeSilence(c.ID, all[c.ID], c.tenant.Now())
}

func (c *call) getSilences(ctx context.Context) error {
	states := []string{state.Active, state.Pending, state.Expired}
	filter, filterErr := c.parseMatchers(c.params["filter"]...)
	show, flagErr := c.parseFlags(states...)
	all, err := c.tenant.Silences()
	if err := cmp.Or(filterErr, flagErr, err); err != nil {
		return err
	}

	now := c.tenant.Now()
	maps.DeleteFunc(all, func(_ string, s *state.Silence) bool {
		return ctx.Err() != nil || !show[s.StateAt(now)] || slices.ContainsFunc(filter, func(m *labels.Matcher) bool {
			return !slices.Contains(s.Matchers, state.Matcher{Type: m.Type, Name: m.Name, Value: m.Value})
		})
	})
	// Within a state, the silence whose next or last change is nearest comes first.
	distance := func(s *state.Silence) time.Duration {
		if s.StateAt(now) == state.Pending {
			return s.StartsAt.Sub(now)
		}
		return s.EndsAt.Sub(now).Abs()
	}
	ids := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		byState := cmp.Compare(slices.Index(states, all[a].StateAt(now)), slices.Index(states, all[b].StateAt(now)))
		return cmp.Or(byState, cmp.Compare(distance(all[a]), distance(all[b])), cmp.Compare(a, b))
	})
	write := func(i int) error { return c.writeSilence(ids[i], all[ids[i]], now) }
	return cmp.Or(ctx.Err(), c.writeList(ctx, len(ids), write))
}

func (c *call) writeSilence(id string, s *state.Silence, now time.Time) error {
	matchers := make([]labels.Matcher, len(s.Matchers))
	for i, m := range s.Matchers {
		matchers[i] = labels.Matcher{Type: m.Type, Name: m.Name, Value: m.Value}
	}
	return c.writeJSON(object{
		"id": id, "status": object{"state": s.StateAt(now)}, "matchers": matchers,
		"startsAt": strfmt.DateTime(s.StartsAt), "endsAt": strfmt.DateTime(s.EndsAt),
		"updatedAt": strfmt.DateTime(s.UpdatedAt),
		"createdBy": s.CreatedBy, "comment": s.Comment, "annotations": s.Annotations.Clone(),
	})
}
