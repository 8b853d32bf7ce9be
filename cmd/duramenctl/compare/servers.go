package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/report"
)

// open creates both clients. It sends no request.
func (c *command) open() (err error) {
	c.old.Timeout = c.new.Timeout
	c.old.Server.Tenant = cmp.Or(c.old.Server.Tenant, c.new.Server.Tenant)
	if c.checker.Old, err = promapi.Open(c.old); err != nil {
		return fmt.Errorf("flags of the old system (-old.*): %w", err)
	}
	api := c.new
	api.Server.URL = strings.TrimSuffix(api.Server.URL, "/prometheus") + "/prometheus"
	if c.checker.New, err = promapi.Open(api); err != nil {
		return err
	}
	// Only valid URLs are free of credentials.
	c.report.Old = report.Server{URL: c.old.Server.URL, Tenant: c.old.Server.Tenant}
	c.report.New = report.Server{URL: c.new.Server.URL, Tenant: c.new.Server.Tenant}
	return nil
}

// probe checks that both servers evaluate queries and are distinct. It also detects the old query engine.
func (c *command) probe(ctx context.Context) (err error) {
	for _, server := range []*promapi.Client{c.checker.Old, c.checker.New} {
		if _, err := server.Query(ctx, promapi.Instant("vector(1)", c.end)); err != nil {
			return err
		}
	}

	a, b := c.checker.Old.Identify(ctx), c.checker.New.Identify(ctx)
	sameProcess := a.Started != "" && a.Started == b.Started
	sameURL := strings.EqualFold(a.URL, b.URL) && a.Duramen == b.Duramen
	switch {
	case (sameProcess || sameURL) && a.Tenant == b.Tenant, sameProcess && !b.Duramen:
		return errors.New("-old.url and -url refer to the same server and tenant")
	case !b.Duramen:
		return errors.New("the server at -url does not identify itself as Duramen in /api/v1/status/buildinfo; " +
			"check that -url does not reach the old system, and that no proxy blocks this path")
	case a.Duramen && a.Tenant == b.Tenant:
		c.warnf("the old system is also Duramen; check that it is a different cluster")
	}

	c.checker.MetricsQL = c.oldType == "victoriametrics"
	if c.oldType == "auto" {
		if c.checker.MetricsQL, err = c.checker.Old.SupportsMetricsQL(ctx, c.end); err != nil {
			return fmt.Errorf("detect the query engine (or set -old.type): %w", err)
		}
	}
	c.report.Old.Type = "prometheus"
	if c.checker.MetricsQL {
		c.report.Old.Type = "victoriametrics"
	}
	return nil
}

// checkTenants returns an error if the systems agree on no data because a tenant is empty. A list of differences
// would hide that cause.
func (c *command) checkTenants(ctx context.Context) error {
	if slices.ContainsFunc(c.report.Queries, func(q report.Query) bool { return q.ReadData }) {
		return nil
	}
	var errs []error
	check := func(server *promapi.Client, cfg promapi.Config) {
		names, err := server.LabelNames(ctx, "", c.start, c.end)
		if err == nil && len(names) == 0 { // Without this hint, the run still does not succeed.
			errs = append(errs, fmt.Errorf("%s: the tenant has no series between %s and %s; check -%stenant and -end",
				cfg.Name, c.report.Start.Format(time.RFC3339), c.report.End.Format(time.RFC3339), cfg.FlagPrefix))
		}
	}
	check(c.checker.Old, c.old)
	check(c.checker.New, c.new)
	return errors.Join(errs...)
}
