package amapi

import (
	"cmp"
	"context"
	"strconv"

	"github.com/prometheus/alertmanager/pkg/labels"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
)

// parseMatchers parses matchers whose regular expressions share one budget.
func (c *call) parseMatchers(texts ...string) (matchers labels.Matchers, _ error) {
	var budget regexcost.Budget
	reserve := c.reserver()
	for _, text := range texts {
		m, err := amconfig.ParseMatcher(text)
		if err == nil && (m.Type == labels.MatchRegexp || m.Type == labels.MatchNotRegexp) {
			_, err = amconfig.AddPattern(&budget, m.Value)
		}
		if err := cmp.Or(errkind.Wrap(errkind.Invalid, err), reserve(budget.Memory())); err != nil {
			return nil, err
		}
		matchers = append(matchers, m)
	}
	return matchers, nil
}

// parseFlags returns the values of boolean parameters whose default is true.
func (c *call) parseFlags(names ...string) (map[string]bool, error) {
	flags := map[string]bool{}
	for _, name := range names {
		var err error
		if flags[name], err = strconv.ParseBool(cmp.Or(c.params.Get(name), "true")); err != nil {
			return nil, errkind.New(errkind.Invalid, "parameter %s must be true or false", name)
		}
	}
	return flags, nil
}

// selectReceivers applies the parameters receiver and receiver_matchers to each receiver.
func (c *call) selectReceivers(ctx context.Context, config *amconfig.Config) (map[string]bool, error) {
	byName, err := c.parseMatchers("name=~" + strconv.Quote(cmp.Or(c.params.Get("receiver"), "(?s).*")))
	if err != nil {
		return nil, err
	}
	byLabels, err := c.parseMatchers(c.params["receiver_matchers"]...)
	if err != nil {
		return nil, err
	}

	selected := map[string]bool{}
	for _, name := range config.Receivers {
		if ctx.Err() == nil {
			selected[name] = byName[0].Matches(name) && byLabels.Matches(config.ReceiverLabels[name])
		}
	}
	return selected, ctx.Err()
}
