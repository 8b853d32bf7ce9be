package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

// FlushCommand returns the "flush" command.
func FlushCommand() cli.Command {
	var server cli.Server
	var local bool
	return cli.Command{
		Name: "flush", Args: "[flags] [TENANT]", Summary: "upload the samples in memory to the bucket",
		Long: `Flushes one tenant or all tenants on every ingester, and waits for the uploads. The command fails
if any ingester fails or is unreachable.`,
		Example: "duramenctl flush\nduramenctl flush -local -url=http://ingester-a-0:9009 team-a",
		Flags: func(f *flag.FlagSet) {
			server.RegisterDefaultURL(f)
			f.BoolVar(&local, "local", false, "Flush only the ingester at -url.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			id, err := target.ParseOptionalTenantArg(args)
			if err != nil {
				return err
			}
			params := url.Values{}
			if id != "" {
				params.Set("tenant", id)
			}
			if !local {
				return flushAll(ctx, env, &server, params)
			}
			params.Set("wait", "true")
			var flushed struct{ Results []struct{} }
			if err := server.RequestJSON(ctx, "/ingester/flush?"+params.Encode(), url.Values{}, &flushed); err != nil {
				return err
			}
			_, err = fmt.Fprintf(env.Stdout, "flushed %d tenants on %s\n", len(flushed.Results), server.URL)
			return err
		},
	}
}

func flushAll(ctx context.Context, env cli.Env, server *cli.Server, params url.Values) error {
	res, err := server.Request(ctx, "/api/v1/flush?"+params.Encode(), url.Values{})
	if err != nil {
		return err
	}
	var flush admin.Flush
	if json.Unmarshal(res.Body, &flush) != nil || len(flush.Ingesters) == 0 { // Status 503 also has a list.
		return res.Error()
	}
	w := cli.NewText(env.Stdout)
	w.Row("INGESTER", "TENANTS", "NEW BLOCKS", "RESULT")
	for _, f := range flush.Ingesters {
		w.Row(memberName(f.Member), f.Tenants, f.Blocks, cmp.Or(cli.Printable(f.Error), "uploaded"))
	}
	if res.Status != http.StatusOK {
		err = errors.New("the flush is incomplete, so some samples may not be in the bucket")
	}
	return errors.Join(w.Flush(), err)
}
