package amapi

import (
	"context"
	"encoding/json"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/plan"
	"github.com/duramendb/duramen/internal/errkind"
)

// sourceExternal replaces alertmanager.Report.Source if the tenant's rules use external Alertmanagers.
const sourceExternal = "external"

func (c *call) report() alertmanager.Report {
	report := c.tenant.Report()
	if c.external() {
		report.Source = sourceExternal
	}
	return report
}

func (c *call) getReport(ctx context.Context) error {
	r := c.report()
	return c.writeWithList(ctx, object{"source": r.Source, "problems": r.Problems}, "deliveries", len(r.Deliveries),
		func(i int) error { return c.writeJSON(r.Deliveries[i]) })
}

// previewRoute reports which receivers would get an alert with the given labels, and what mutes it.
func (c *call) previewRoute(ctx context.Context) error {
	var given map[string]string
	if err := json.Unmarshal([]byte(c.params.Get("labels")), &given); err != nil {
		return errkind.New(errkind.Invalid, `parameter labels must be JSON such as {"severity":"page"}: %w`, err)
	}
	if _, _, err := c.tenant.Definition(); err != nil {
		return err
	}
	lset, keep := c.withTenantLabel(given), true
	if c.params.Get("rule") == "true" {
		lset, keep = c.outgoingLabels(given)
	}
	config := c.tenant.Config()
	s, err := c.tenant.Preview(ctx, lset)
	if err != nil {
		return err
	}
	if !keep {
		s.Groups = nil
	}

	visible := c.tenant.MaySee(config) && config == c.tenant.Config()
	fields := object{
		"source": c.report().Source, "labels": lset, "dropped": !keep,
		"silencedBy": s.SilencedBy, "inhibitedBy": s.InhibitedBy,
	}
	return c.writeWithList(ctx, fields, "routes", len(s.Groups), func(i int) error {
		g, opts := s.Groups[i], &s.Groups[i].Route.RouteOpts
		route, integrations := "", []string{}
		if visible {
			route = g.Route.Key()
		}
		for _, in := range config.Integrations[opts.Receiver] {
			integrations = append(integrations, in.String())
		}
		return c.writeJSON(object{
			"route": route, "receiver": opts.Receiver, "integrations": integrations, "group": g.Labels,
			"groupWait": model.Duration(opts.GroupWait), "groupInterval": model.Duration(opts.GroupInterval),
			"repeatInterval": model.Duration(opts.RepeatInterval), "mutedBy": g.MutedBy,
		})
	})
}

// outgoingLabels returns the labels with which the ruler sends an alert, or false if it drops the alert.
func (c *call) outgoingLabels(given map[string]string) (model.LabelSet, bool) {
	lset, keep := c.notifier.OutgoingLabels(c.Tenant, labels.FromMap(given))
	return toLabelSet(lset.Map()), keep
}

func (c *call) countNotifications(ctx context.Context) error {
	if _, _, err := c.tenant.Definition(); err != nil {
		return err
	}
	if source := c.report().Source; source == sourceExternal || source == alertmanager.SourceNone {
		return c.writeJSON(nil)
	}
	var request countRequest
	if err := c.decodeBody(&request); err != nil {
		return err
	}

	var alerts []plan.PastAlert
	for _, a := range request.Alerts {
		if lset, keep := c.outgoingLabels(a.Labels); keep {
			if err := alertmanager.CheckLabels(lset); err != nil {
				return err
			}
			alerts = append(alerts, plan.PastAlert{Labels: lset, Periods: a.Periods})
		}
	}
	counts, err := plan.Count(ctx, c.tenant.Config(), alerts, request.End, c.reserver())
	if err != nil {
		return err
	}
	return c.writeJSON(counts)
}
