package token

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/tenant/auth"
)

func showCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name:    "show",
		Args:    "[flags] operator|write|read|monitor|admin",
		Summary: "print a token that a server on this machine has generated",
		Long: `Run it as the user of the server, on its machine or in its container. Every server has the token
"operator". A new installation on a network address also generates the other tokens.`,
		Example: "duramenctl token show operator",
		Flags:   server.RegisterDefaultURL,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) != 1 || !slices.Contains([]string{"operator", "write", "read", "monitor", "admin"}, args[0]) {
				return cli.Usagef("expected one of operator, write, read, monitor and admin as argument")
			}
			dir, err := server.DataDir(ctx)
			if err != nil {
				return err
			}

			token, err := auth.ReadToken(filepath.Join(dir, auth.Generated{Name: args[0]}.FileName()))
			if errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("this server has not generated the token; in a cluster, the member that started "+
					"first has it: %w", err)
			} else if err != nil {
				return err
			}
			_, err = fmt.Fprintln(env.Stdout, token)
			return err
		},
	}
}
