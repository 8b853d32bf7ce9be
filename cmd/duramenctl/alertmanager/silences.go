package alertmanager

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// silence is a silence in a response of API v2.
type silence struct {
	silenceSpec

	ID        string
	UpdatedAt time.Time
	Status    struct{ State string }
}

// silenceSpec holds the fields that a client sets. The server assigns the ID.
type silenceSpec struct {
	Matchers    []matcher         `json:"matchers"`
	StartsAt    time.Time         `json:"startsAt"`
	EndsAt      time.Time         `json:"endsAt"`
	CreatedBy   string            `json:"createdBy"`
	Comment     string            `json:"comment"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

type matcher struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	IsRegex bool   `json:"isRegex"`
	IsEqual *bool  `json:"isEqual,omitempty"` // nil means true
}

// selector returns the sorted matchers as text.
func (s *silence) selector() string {
	texts := make([]string, len(s.Matchers))
	for j, m := range s.Matchers {
		operator := "="
		switch negated := m.IsEqual != nil && !*m.IsEqual; {
		case m.IsRegex && negated:
			operator = "!~"
		case m.IsRegex:
			operator = "=~"
		case negated:
			operator = "!="
		}
		texts[j] = fmt.Sprintf("%q%s%q", m.Name, operator, m.Value)
	}
	slices.Sort(texts)
	return "{" + strings.Join(texts, ", ") + "}"
}

// key identifies the content of a silence, without its times.
func (s *silence) key() string {
	return fmt.Sprintf("%s %q %q %q", s.selector(), s.CreatedBy, s.Comment, s.Annotations)
}

// hasTimesOf reports whether s has the times of a copy of original. A server moves a past start to the present.
func (s *silence) hasTimesOf(original *silence) bool {
	moved := s.Status.State != "pending" && s.StartsAt.After(original.StartsAt)
	return s.EndsAt.Equal(original.EndsAt) && (moved || s.StartsAt.Equal(original.StartsAt))
}

// revokedAfter reports whether a user expired s after t. Such a change sets the end to the time of the update.
func (s *silence) revokedAfter(t time.Time) bool {
	return s.Status.State == "expired" && s.EndsAt.Sub(s.UpdatedAt) < time.Second && s.UpdatedAt.After(t)
}

// silencePlan divides the unexpired silences of the old server by their state in Duramen.
type silencePlan struct {
	present          int
	missing, revoked []*silence
}

// planSilences compares silences by content, because a copy has a new ID. Each copy stands for one original.
func planSilences(originals, existing []silence, now time.Time) (p silencePlan) {
	copies := map[string][]silence{}
	for _, s := range existing {
		copies[s.key()] = append(copies[s.key()], s)
	}
	take := func(key string, matches func(silence) bool) bool {
		j := slices.IndexFunc(copies[key], matches)
		if j >= 0 {
			copies[key] = slices.Delete(copies[key], j, j+1)
		}
		return j >= 0
	}
	for _, s := range originals {
		switch {
		case s.Status.State == "expired" || !s.EndsAt.After(now):
		case take(s.key(), func(c silence) bool { return c.hasTimesOf(&s) }):
			p.present++
		case take(s.key(), func(c silence) bool { return c.revokedAfter(s.UpdatedAt) }):
			p.revoked = append(p.revoked, &s)
		default:
			p.missing = append(p.missing, &s)
		}
	}
	return p
}

func (i *importer) fetchSilences(ctx context.Context, server *cli.Server, prefix string) (all []silence, _ error) {
	res, _, err := i.request(ctx, server, prefix+silencesPath, nil)
	if err == nil && res.Status != http.StatusOK {
		err = res.Error()
	}
	if err == nil {
		err = json.Unmarshal(res.Body, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s%s%s: %w", server.URL, prefix, silencesPath, err)
	}
	return all, nil
}

// importSilences creates the missing silences, and reads them back.
func (i *importer) importSilences(ctx context.Context, originals []silence) error {
	existing, err := i.fetchSilences(ctx, &i.to, apiPrefix)
	if err != nil {
		return err
	}
	plan := planSilences(originals, existing, time.Now())
	for _, s := range plan.revoked {
		fmt.Fprintf(i.env.Stderr, "warning: skipped silence %s %s, because a user has expired its copy\n",
			s.ID, s.selector())
	}
	for _, s := range plan.missing {
		fmt.Fprintf(i.env.Stdout, "+ silence %s until %s\n", s.selector(), s.EndsAt.Format(time.RFC3339))
	}
	if i.dryRun {
		fmt.Fprintf(i.env.Stdout, "silences: %d would be imported, %d already present\n",
			len(plan.missing), plan.present)
		return nil
	}

	rejected := map[string]error{}
	for _, s := range plan.missing {
		res, _, err := i.request(ctx, &i.to, apiPrefix+silencesPath, s.silenceSpec)
		if err != nil {
			return err
		}
		switch res.Status {
		case http.StatusOK:
		case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
			rejected[s.ID] = res.Error() // This is harmless if the silence has just ended.
		default:
			return res.Error()
		}
	}

	if existing, err = i.fetchSilences(ctx, &i.to, apiPrefix); err != nil {
		return err
	}
	var problems []error
	for _, s := range planSilences(originals, existing, time.Now()).missing {
		if rejected[s.ID] == nil {
			rejected[s.ID] = errors.New("verification failed: the server does not return the silence")
		}
		problems = append(problems, fmt.Errorf("silence %s %s: %w", s.ID, s.selector(), rejected[s.ID]))
	}
	fmt.Fprintf(i.env.Stdout, "silences: %d imported and verified, %d already present\n",
		max(0, len(plan.missing)-len(rejected)), plan.present)
	return cli.CheckFailed(errors.Join(problems...))
}
