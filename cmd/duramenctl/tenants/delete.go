package tenants

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/url"

	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/unitfmt"
)

func deleteCommand() cli.Command {
	var server cli.Server
	var confirm cli.Confirmation
	return cli.Command{
		Name: "delete", Args: "[flags] TENANT", Summary: "delete all data of a tenant after a grace period",
		Long: `Shows the tenant's data, and deletes it only with -confirm. If a deletion is in progress, shows its
state instead. The URL must lead to a compactor. The tenant's tokens and limits stay in their files.`,
		Example: "duramenctl tenant delete team-z -confirm=team-z",
		Flags: func(f *flag.FlagSet) {
			server.RegisterDefaultURL(f)
			confirm.Register(f)
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			s, err := deletionStatus(ctx, &server, args)
			if err != nil {
				return err
			}
			inProgress := s.State == tenantdeletion.StateGrace || s.State == tenantdeletion.StateDeleting
			if inProgress && confirm == "" {
				return printDeletion(env, s)
			}
			if !inProgress {
				if err := printTarget(ctx, env, &server, s); err != nil {
					return err
				}
			}
			if err := confirm.Check(server.Tenant); err != nil {
				return err
			}
			// A repeated request completes a deletion that was only partly recorded.
			if err := server.RequestJSON(ctx, "/compactor/delete_tenant", url.Values{}, &s); err != nil {
				return err
			}
			return printDeletion(env, s)
		},
	}
}

func undeleteCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name: "undelete", Args: "[flags] TENANT", Summary: "cancel the deletion of a tenant",
		Example: "duramenctl tenant undelete team-z", Flags: server.RegisterDefaultURL,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			before, err := deletionStatus(ctx, &server, args)
			if err != nil {
				return err
			}
			// The request also removes a mark that an interrupted cancellation has left.
			if err := server.RequestJSON(ctx, "/compactor/undelete_tenant", url.Values{}, &struct{}{}); err != nil {
				return err
			}
			if before.State != tenantdeletion.StateGrace {
				return cli.CheckFailed(fmt.Errorf("tenant %s had no pending deletion", server.Tenant))
			}
			_, err = fmt.Fprintf(env.Stdout, "The deletion of tenant %s is canceled.\n", server.Tenant)
			return err
		},
	}
}

// deletionStatus sets server.Tenant to the argument, and returns its status. It fails for an unknown tenant.
func deletionStatus(ctx context.Context, server *cli.Server, args []string) (s tenantdeletion.Status, err error) {
	if server.Tenant, err = target.ParseTenantArg(args); err == nil {
		err = server.RequestJSON(ctx, "/compactor/delete_tenant_preview", nil, &s)
	}
	return s, err
}

func printTarget(ctx context.Context, env cli.Env, server *cli.Server, s tenantdeletion.Status) error {
	var data struct {
		All       struct{ Blocks, Samples, Bytes int64 }
		Unshipped []struct{ Series uint64 }
		Missing   []struct{ Member string }
	}
	switch res, err := server.Request(ctx, "/api/v1/blocks", nil); {
	case err != nil:
		return err
	case res.Status == http.StatusForbidden: // The permission admin does not include read.
		_, err = fmt.Fprintf(env.Stdout, "tenant %s on %s\n  its data cannot be listed: %v\n",
			server.Tenant, server.URL, res.Error())
		return err
	case res.Status != http.StatusOK || json.Unmarshal(res.Body, &data) != nil:
		return res.Error()
	}
	var series uint64
	for _, u := range data.Unshipped {
		series += u.Series
	}
	w := cli.NewText(env.Stdout)
	w.Linef("tenant %s on %s", server.Tenant, server.URL)
	if s.State == tenantdeletion.StateDeleted {
		w.Linef("  an earlier deletion finished at %s UTC", target.FormatTime(s.FinishedAt))
	}
	w.Linef("  %d blocks with %d samples (%s)", data.All.Blocks, data.All.Samples, unitfmt.Bytes(data.All.Bytes))
	w.Linef("  %d series in ingesters, including replicas", series)
	for _, m := range data.Missing {
		w.Linef("  any data on %s, which did not respond", m.Member)
	}
	w.Linef("  all rules, receivers and silences")
	return w.Flush()
}

func printDeletion(env cli.Env, s tenantdeletion.Status) error {
	undo := "The deletion can no longer be canceled."
	if s.State == tenantdeletion.StateGrace {
		undo = fmt.Sprintf(`To cancel, run "duramenctl tenant undelete %s" before %s UTC.`,
			s.TenantID, target.FormatTime(s.GraceUntil))
	}
	_, err := fmt.Fprintf(env.Stdout, "Tenant %s is being deleted. Its writes and queries fail.\n%s\n",
		s.TenantID, undo)
	return err
}
