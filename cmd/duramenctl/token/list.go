package token

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
)

func listCommand() cli.Command {
	var server target.Server
	return cli.Command{
		Name: "list", Args: "[flags] [TENANT]", Summary: "list the tokens with their last use on any instance",
		Long:    "The command needs the permission operate. The exit code is 3 if the list may be incomplete.",
		Example: "duramenctl token list team-a",
		Flags:   server.RegisterWithoutTenant,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			id, err := target.ParseOptionalTenantArg(args)
			if err != nil {
				return err
			}
			var list admin.TokenList
			params := url.Values{"tenant": {id}}
			if err := server.RequestJSON(ctx, "/api/v1/tokens?"+params.Encode(), nil, &list); err != nil {
				return err
			}

			var problems []error
			for _, m := range list.Missing {
				problems = append(problems, fmt.Errorf("the uses on %s are unknown: %s", m.Member, m.Reason))
			}
			if list.Truncated {
				problems = append(problems, errors.New("the list is truncated; name a tenant"))
			}
			return server.Write(env, list, func(w cli.Text) { writeList(w, list) }, problems...)
		},
	}
}

func writeList(w cli.Text, list admin.TokenList) {
	age := func(t time.Time) string { return duration.Text(max(time.Second, time.Since(t).Round(time.Second))) }
	w.Row("CREDENTIAL", "HASH", "TENANTS", "MAY", "EXPIRES", "LAST USE")
	for _, t := range list.Tokens {
		expires, used := "never", "none in the last "+age(list.Since)
		if !t.Until.IsZero() {
			expires = t.Until.Format(time.RFC3339)
		}
		if !t.LastUse.IsZero() {
			used = age(t.LastUse) + " ago"
		}
		w.Row(t.Credential, t.HashPrefix, strings.Join(t.Tenants, ","), strings.Join(t.May, ","), expires, used)
	}
}
