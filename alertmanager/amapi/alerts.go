package amapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-openapi/strfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/timecmp"
)

// decodeBody decodes the JSON in the body of the request.
func (c *call) decodeBody(into any) error {
	const valueBytes = 500 // An element of a list, with the copies that growing and converting it need.
	if err := c.charge(int64(6*len(c.Body) + valueBytes*bytes.Count(c.Body, []byte(",")))); err != nil {
		return err
	}
	if err := json.Unmarshal(c.Body, into); err != nil {
		return errkind.New(errkind.Invalid, "invalid request body: %w", err)
	}
	return nil
}

// fromAPITime returns a time that can be stored. A missing time becomes the zero time.
func fromAPITime(t strfmt.DateTime) time.Time {
	if time.Time(t).Unix() <= 0 {
		return time.Time{}
	}
	return timecmp.Earlier(time.Time(t).UTC(), time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC))
}

func toLabelSet(lset map[string]string) model.LabelSet {
	result := make(model.LabelSet, len(lset))
	for name, value := range lset {
		result[model.LabelName(name)] = model.LabelValue(value)
	}
	return result
}

// withTenantLabel returns the labels that a posted alert gets. It drops empty labels.
func (c *call) withTenantLabel(lset map[string]string) model.LabelSet {
	maps.DeleteFunc(lset, func(_, value string) bool { return value == "" })
	// The caller rejects these sets, and sorting a huge one would only waste CPU time.
	if set := toLabelSet(lset); len(set) == 0 || alertmanager.CheckLabels(set) != nil {
		return set
	}
	return toLabelSet(c.notifier.WithTenantLabel(c.Tenant, labels.FromMap(lset)).Map())
}

func (c *call) decodeAlerts(convert func(map[string]string) model.LabelSet) ([]model.Alert, error) {
	var posted []struct {
		Labels, Annotations map[string]string
		StartsAt, EndsAt    strfmt.DateTime
		GeneratorURL        string
	}
	if err := c.decodeBody(&posted); err != nil {
		return nil, err
	}
	// A longer list must have empty alerts, and rejecting them one by one would take a second.
	const maxAlerts = MaxBodyBytes / len(`{"labels":{"a":"b"}}`)
	if len(posted) > maxAlerts {
		return nil, errkind.New(errkind.Invalid, "the request has %d alerts; the limit is %d", len(posted), maxAlerts)
	}
	alerts := make([]model.Alert, len(posted))
	for i, p := range posted {
		alerts[i] = model.Alert{
			Labels: convert(p.Labels), Annotations: toLabelSet(p.Annotations),
			StartsAt: fromAPITime(p.StartsAt), EndsAt: fromAPITime(p.EndsAt),
		}
		// Clients and templates show the URL as a link, so it must not run a script.
		scheme, _, _ := strings.Cut(p.GeneratorURL, "://")
		if strings.EqualFold(scheme, "http") || strings.EqualFold(scheme, "https") {
			alerts[i].GeneratorURL = p.GeneratorURL
		}
	}
	return alerts, nil
}

func (c *call) postAlerts(ctx context.Context) error {
	return c.tenant.Compute(ctx, alertmanager.Posts, func() error {
		alerts, err := c.decodeAlerts(c.withTenantLabel)
		if err != nil {
			return err
		}
		return c.tenant.PutAlerts(alerts, false)
	})
}

func (c *call) postRuleAlerts(context.Context) error {
	alerts, err := c.decodeAlerts(toLabelSet)
	if err == nil {
		_ = c.tenant.PutAlerts(alerts, true) // PutAlerts reports a rejection, and a retry would not help.
	}
	return err
}

// selectAlerts returns the firing alerts that match the parameters, sorted by fingerprint, and a function
// that applies the parameters to a group.
func (c *call) selectAlerts(ctx context.Context) ([]plan.Status, func(*plan.Group) bool, error) {
	filter, filterErr := c.parseMatchers(c.params["filter"]...)
	show, flagErr := c.parseFlags("active", "silenced", "inhibited", "muted")
	receivers, receiverErr := c.selectReceivers(ctx, c.tenant.Config())
	if err := cmp.Or(filterErr, flagErr, receiverErr); err != nil {
		return nil, nil, err
	}
	selects := func(g *plan.Group) bool {
		selected, known := receivers[g.Route.RouteOpts.Receiver] // The configuration may have changed meanwhile.
		return (selected || !known) && (show["muted"] || len(g.MutedBy) == 0)
	}

	firing, err := c.tenant.Firing(ctx, c.memory)
	firing = slices.DeleteFunc(firing, func(s plan.Status) bool {
		silenced, inhibited := len(s.SilencedBy) > 0, len(s.InhibitedBy) > 0
		switch {
		case ctx.Err() != nil, len(s.Groups) > 0 && !slices.ContainsFunc(s.Groups, selects):
			return true
		case silenced && !show["silenced"], inhibited && !show["inhibited"], !silenced && !inhibited && !show["active"]:
			return true
		}
		return !filter.Matches(s.Alert.Labels)
	})
	slices.SortFunc(firing, func(a, b plan.Status) int { return cmp.Compare(a.Fingerprint, b.Fingerprint) })
	for _, problem := range c.tenant.Report().Problems {
		c.warn(problem)
	}
	return firing, selects, cmp.Or(err, ctx.Err())
}

func (c *call) writeAlert(s *plan.Status, mutedBy []string) error {
	status := "active"
	if len(s.Groups) == 0 {
		status = "unprocessed"
	} else if len(s.SilencedBy)+len(s.InhibitedBy)+len(mutedBy) > 0 {
		status = "suppressed"
	}
	receivers, a := make([]object, len(s.Groups)), s.Alert
	for i, g := range s.Groups {
		receivers[i] = object{"name": g.Route.RouteOpts.Receiver}
	}
	fields := object{
		"labels": a.Labels, "annotations": a.Annotations.Clone(), "fingerprint": s.Fingerprint.String(),
		"startsAt": strfmt.DateTime(a.StartsAt), "endsAt": strfmt.DateTime(a.EndsAt),
		"updatedAt": strfmt.DateTime(a.UpdatedAt), "receivers": receivers,
		"status": object{"state": status, "silencedBy": s.SilencedBy, "inhibitedBy": s.InhibitedBy, "mutedBy": mutedBy},
	}
	if a.GeneratorURL != "" {
		fields["generatorURL"] = a.GeneratorURL
	}
	return c.writeJSON(fields)
}

func (c *call) getAlerts(ctx context.Context) error {
	firing, _, err := c.selectAlerts(ctx)
	if err != nil {
		return err
	}
	return c.writeList(ctx, len(firing), func(i int) error { return c.writeAlert(&firing[i], []string{}) })
}

func (c *call) getGroups(ctx context.Context) error {
	firing, selects, err := c.selectAlerts(ctx)
	if err != nil {
		return err
	}
	members, names := map[*plan.Group][]*plan.Status{}, map[*plan.Group]string{}
	for i, s := range firing {
		for _, g := range s.Groups {
			if ctx.Err() != nil || !selects(g) {
				continue
			}
			members[g] = append(members[g], &firing[i])
			if names[g] == "" {
				names[g] = g.Labels.String()
			}
		}
	}
	groups := slices.SortedFunc(maps.Keys(members), func(a, b *plan.Group) int {
		return cmp.Or(cmp.Compare(names[a], names[b]), cmp.Compare(a.Route.Idx, b.Route.Idx))
	})

	config := c.tenant.Config()
	return cmp.Or(ctx.Err(), c.writeList(ctx, len(groups), func(i int) error {
		g := groups[i]
		fields := object{
			"labels": g.Labels, "receiver": object{"name": g.Route.RouteOpts.Receiver}, "routeLabels": object{},
		}
		if c.tenant.MaySee(config) {
			fields["routeLabels"] = g.Route.RouteOpts.Labels
		}
		return c.writeWithList(ctx, fields, "alerts", len(members[g]), func(j int) error {
			return c.writeAlert(members[g][j], g.MutedBy)
		})
	}))
}
