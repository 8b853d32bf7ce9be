package alertmanager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/alertmanager/pkg/labels"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
)

// maxSilenceSteps bounds the time in which all silences are matched against one alert.
const maxSilenceSteps = regexcost.MaxSteps

// ErrNoSilence means that no silence has the requested ID.
var ErrNoSilence = errkind.New(errkind.NotFound, "silence not found")

// Silences returns the silences by ID, including the recently expired ones. It returns an error in addition if
// stored silences may be missing.
func (t *Tenant) Silences() (map[string]*state.Silence, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := maps.Collect(t.store.Silences.All())
	maps.DeleteFunc(all, func(_ string, s *state.Silence) bool { return s.IsTombstone() })
	return all, t.storage.checkLoaded()
}

// PutSilence creates a silence if id is empty, and otherwise updates it. An update that would change which
// alerts were muted in the past expires the silence and creates another one. PutSilence returns the
// resulting ID. See SetDefinition for the warning.
func (t *Tenant) PutSilence(ctx context.Context, id string, s state.Silence) (_, warning string, err error) {
	limit := t.m.limits.For(t.id).AlertmanagerMaxSilences
	validate := func() error { return errkind.Wrap(errkind.Invalid, measureMatchers(&s)) }
	warning, err = t.commit(ctx, validate, func(now time.Time) (state.State, error) {
		change := state.State{Silences: map[string]*state.Silence{}}
		if !s.EndsAt.After(timecmp.Later(s.StartsAt, now)) {
			return change, errkind.New(errkind.Invalid, "endsAt must be after startsAt and in the future")
		}
		old, err := t.findSilence(id)
		if id != "" && err != nil {
			return change, err
		}
		if err := t.checkSilenceLimits(id, &s, limit, now); err != nil {
			return change, err
		}

		s.UpdatedAt, s.KeepUntil = now, s.EndsAt
		if old != nil && keepsPast(old, &s, now) {
			s.UpdatedAt, s.KeepUntil = state.After(old.UpdatedAt, now), timecmp.Later(old.KeepUntil, s.EndsAt)
		} else {
			if old != nil {
				change.Silences[id] = expired(*old, now)
			}
			id, s.StartsAt = uuid.NewString(), timecmp.Later(s.StartsAt, now)
		}
		change.Silences[id] = &s
		return change, t.reserveSetting(s.Bytes())
	})
	return id, warning, err
}

// ExpireSilence ends a silence. See SetDefinition for the warning.
func (t *Tenant) ExpireSilence(ctx context.Context, id string) (warning string, _ error) {
	return t.commit(ctx, func() error { return nil }, func(now time.Time) (state.State, error) {
		s, err := t.findSilence(id)
		if err != nil {
			return state.State{}, err
		}
		return state.State{Silences: map[string]*state.Silence{id: expired(*s, now)}}, nil
	})
}

// findSilence returns a silence or an error. The caller must hold t.mu.
func (t *Tenant) findSilence(id string) (*state.Silence, error) {
	if s := t.store.Silences.Get(id); s != nil && !s.IsTombstone() {
		return s, nil
	}
	if err := t.storage.checkLoaded(); err != nil {
		return nil, err
	}
	return nil, ErrNoSilence
}

// checkSilenceLimits checks a silence that replaces the given ID. The caller must hold t.mu.
func (t *Tenant) checkSilenceLimits(replaced string, s *state.Silence, limit int, now time.Time) error {
	count, steps := 1, s.Steps
	for id, other := range t.store.Silences.All() {
		if id != replaced && other.StateAt(now) != state.Expired {
			count++
		}
		if other.Matters(now) {
			steps += other.Steps
		}
	}
	switch {
	case limit > 0 && count > limit:
		return errkind.New(errkind.Invalid, "the tenant has reached the limit of %d silences "+
			"(alertmanager_max_silences); expire a silence, or %s", limit, tenant.RaiseHint)
	case s.Steps > 0 && steps > maxSilenceSteps:
		return errkind.New(errkind.Invalid, "the regular expressions of the silences of the last hour take %d steps "+
			"per label value; the limit is %d, so use fewer wildcards such as .*", steps, maxSilenceSteps)
	}
	return nil
}

// measureMatchers validates the matchers of s, and records their cost in it.
func measureMatchers(s *state.Silence) error {
	var budget regexcost.Budget
	for _, m := range s.Matchers {
		if m.Name == "" {
			return errors.New("each matcher must have a name")
		}
		if m.IsRegex() {
			steps, err := amconfig.AddPattern(&budget, m.Value)
			if err != nil {
				return err
			}
			s.Steps += steps
		}
	}
	s.CompiledBytes = budget.Memory()

	compiled, err := s.Compile()
	if err != nil {
		return fmt.Errorf("invalid matcher: %w", err)
	}
	restricts := func(m *labels.Matcher) bool {
		return m.Type == labels.MatchNotEqual || m.Type == labels.MatchNotRegexp || !m.Matches("")
	}
	if !slices.ContainsFunc(compiled, restricts) {
		return errors.New("at least one matcher must not match the empty string")
	}
	return nil
}

// keepsPast reports whether replacing old with s leaves the time before now unchanged.
func keepsPast(old, s *state.Silence, now time.Time) bool {
	sameStart := old.StartsAt.Unix() == s.StartsAt.Unix() // Clients round the time.
	switch old.StateAt(now) {
	case state.Active:
		return slices.Equal(old.Matchers, s.Matchers) && sameStart
	case state.Pending:
		return slices.Equal(old.Matchers, s.Matchers) && !s.StartsAt.Before(now)
	}
	return false
}

func expired(s state.Silence, now time.Time) *state.Silence {
	s.StartsAt, s.EndsAt = timecmp.Earlier(s.StartsAt, now), timecmp.Earlier(s.EndsAt, now)
	s.UpdatedAt = state.After(s.UpdatedAt, now)
	return &s
}
