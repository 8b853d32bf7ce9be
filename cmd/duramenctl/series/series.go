// Package series implements "duramenctl series", which manages series deletions through the HTTP API.
// Command returns the group. A deletion first lists the matching series, and takes effect only if the
// user confirms the tenant.
package series

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

const (
	adminPath = "/prometheus/api/v1/admin/tsdb/"
	// The preview of a deletion counts up to maxCounted series, and prints up to maxShown.
	maxCounted, maxShown = 10_000, 10
)

// Command returns the "series" command group.
func Command() cli.Command {
	return cli.Command{
		Name: "series", Summary: "delete series, and list or cancel deletions",
		Example:  "duramenctl series deletions -tenant=team-a",
		Commands: []cli.Command{deleteCommand(), deletionsCommand(), undeleteCommand()},
	}
}

func deleteCommand() cli.Command {
	var server cli.Server
	var confirm cli.Confirmation
	form, now := url.Values{}, time.Now()
	timeFlag := func(f *flag.FlagSet, name, usage string) {
		f.Func(name, usage, func(text string) error {
			t, err := parseTime(text, now)
			form.Set(name, t.UTC().Format(time.RFC3339Nano))
			return err
		})
	}
	return cli.Command{
		Name: "delete", Args: "[flags] SELECTOR...", Summary: "delete the samples of matching series",
		Long:    "Shows the matching series, and deletes them only with -confirm. Each selector must match a series.",
		Example: `duramenctl series delete -tenant=team-a -end=-7d 'up{job="old"}' -confirm=team-a`,
		Flags: func(f *flag.FlagSet) {
			server.RegisterFlags(f)
			confirm.Register(f)
			timeFlag(f, "start", "Start `time`, inclusive, such as -7d or 2026-07-30. Default: the first sample.")
			timeFlag(f, "end", "End `time`, inclusive. Default: now.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) == 0 {
				return cli.Usagef("expected at least one series selector as argument")
			}
			if err := server.ResolveTenant(ctx); err != nil {
				return err
			}
			fmt.Fprintf(env.Stdout, "tenant %s on %s, from %s to %s\n", server.Tenant, server.URL,
				cmp.Or(form.Get("start"), "the first sample"), cmp.Or(form.Get("end"), "now"))
			for _, selector := range args {
				if err := preview(ctx, env, &server, form, selector); err != nil {
					return err
				}
			}
			if err := confirm.Check(server.Tenant); err != nil {
				return err
			}
			form["match[]"] = args
			return change(ctx, env, &server, "delete_series", form,
				`The samples are deleted. "duramenctl series undelete" restores them until the compactor erases them.`)
		},
	}
}

// parseTime rejects implausible Unix timestamps. As a timestamp, a mistake such as 20260730 or -7 would
// extend the deletion to all samples.
func parseTime(text string, now time.Time) (time.Time, error) {
	const minSeconds = 1e9 // in the year 2001
	seconds, err := strconv.ParseFloat(text, 64)
	if err == nil && seconds != 0 && (seconds < minSeconds || seconds > float64(now.AddDate(0, 0, 1).Unix())) {
		return time.Time{}, fmt.Errorf("%s is not a recent Unix timestamp; use a form such as 2026-07-30 or -7d", text)
	}
	return cli.ParseTime(text, now)
}

// preview prints the series that a selector matches. It returns an error if there are none.
func preview(ctx context.Context, env cli.Env, server *cli.Server, times url.Values, selector string) error {
	form := url.Values{"match[]": {selector}, "limit": {strconv.Itoa(maxCounted)}}
	maps.Copy(form, times)
	res, err := server.Request(ctx, "/prometheus/api/v1/series", form)
	if err != nil {
		return err
	}
	var response struct{ Data []model.Metric }
	switch {
	case res.Status == http.StatusUnprocessableEntity, res.Status == http.StatusForbidden:
		// Series that exceed a query limit are a common reason for a deletion. The permission admin
		// does not include read.
		_, err = fmt.Fprintf(env.Stdout, "%s: the series cannot be listed: %v\n", selector, res.Error())
		return err
	case res.Status != http.StatusOK || json.Unmarshal(res.Body, &response) != nil:
		return res.Error()
	case len(response.Data) == 0:
		return fmt.Errorf("no data was deleted: %s matches no series of tenant %q", selector, server.Tenant)
	}

	count := strconv.Itoa(len(response.Data))
	if len(response.Data) == maxCounted {
		count = "at least " + count
	}
	w := cli.NewText(env.Stdout)
	w.Linef("%s matches %s series:", selector, count)
	for _, metric := range response.Data[:min(maxShown, len(response.Data))] {
		w.Linef("  %s", cli.Printable(metric.String()))
	}
	if len(response.Data) > maxShown {
		w.Linef("  …")
	}
	return w.Flush()
}

func deletionsCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name: "deletions", Args: "[flags]", Summary: "list the series deletions of a tenant",
		Example: "duramenctl series deletions -tenant=team-a", Flags: server.RegisterFlags,
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			return list(ctx, env, &server)
		},
	}
}

func list(ctx context.Context, env cli.Env, server *cli.Server) error {
	var response struct {
		Data []struct {
			ID            uint64
			Match         []string
			MinTime       int64 `json:"min_time"`
			MaxTime       int64 `json:"max_time"`
			PendingBlocks int   `json:"pending_blocks"`
		}
	}
	if err := server.RequestJSON(ctx, adminPath+"deletions", nil, &response); err != nil {
		return fmt.Errorf("list the deletions: %w", err)
	}
	w := cli.NewText(env.Stdout)
	w.Row("ID", "FROM (UTC)", "TO (UTC)", "PENDING BLOCKS", "SELECTORS")
	for _, d := range response.Data {
		from := "first sample"
		if d.MinTime > (time.Time{}).UnixMilli() {
			from = target.FormatTime(d.MinTime)
		}
		w.Row(d.ID, from, target.FormatTime(d.MaxTime), d.PendingBlocks, cli.Printable(strings.Join(d.Match, " ")))
	}
	return w.Flush()
}

func undeleteCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name: "undelete", Args: "[flags] ID", Summary: "cancel a series deletion",
		Example: "duramenctl series undelete -tenant=team-a 3", Flags: server.RegisterFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if _, err := strconv.ParseUint(strings.Join(args, " "), 10, 64); err != nil {
				return cli.Usagef(`expected one ID from "duramenctl series deletions" as argument`)
			}
			return change(ctx, env, &server, "deletions/"+args[0], url.Values{},
				"The deletion is canceled. Time ranges that the compactor has already erased stay in this list.")
		},
	}
}

// change sends a POST request, and prints the message and the resulting deletions.
func change(ctx context.Context, env cli.Env, server *cli.Server, path string, form url.Values, message string) error {
	res, err := server.Request(ctx, adminPath+path, form)
	if err != nil {
		return err
	}
	if res.Status != http.StatusNoContent {
		return res.Error()
	}
	fmt.Fprintln(env.Stdout, message)
	if err := list(ctx, env, server); err != nil { // After a failure, a script would delete again, up to a later time.
		fmt.Fprintf(env.Stderr, "warning: %v\n", err)
	}
	return nil
}
