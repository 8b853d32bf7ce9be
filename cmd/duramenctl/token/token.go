// Package token implements "duramenctl token", which creates and lists the tokens of the credentials file.
// Command returns it for the command table.
package token

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/tenant/auth"
)

// Command returns the token command group.
func Command() cli.Command {
	return cli.Command{
		Name: "token", Summary: "create, list or show tokens", Default: "create",
		Long:     "The default command is create.",
		Example:  "duramenctl token -output team-a.token\nduramenctl token list",
		Commands: []cli.Command{createCommand(), listCommand(), showCommand()},
	}
}

func createCommand() cli.Command {
	var output string
	return cli.Command{
		Name:    "create",
		Summary: "create a token and print its hash for the credentials file",
		Long: `Give the token to the client, and add the hash to auth.credentials_file as
token_sha256. The command does not contact a server.`,
		Example: "duramenctl token create -output team-a.token",
		Flags: func(f *flag.FlagSet) {
			f.StringVar(&output, "output", "",
				"New file to write the token to. Only the hash is printed. If empty, both are printed.")
		},
		NoArgs: true,
		Run: func(_ context.Context, env cli.Env, _ []string) error {
			token := auth.NewToken()
			if output == "" {
				_, err := fmt.Fprintf(env.Stdout, "token: %s\ntoken_sha256: %s\n", token, auth.HashToken(token))
				return err
			}
			if err := WriteFile(output, token); err != nil {
				return fmt.Errorf("-output: %w", err)
			}
			_, err := fmt.Fprintln(env.Stdout, auth.HashToken(token))
			return err
		},
	}
}

// WriteFile creates a file that only its owner can read. It fails if the file exists, because the
// token in that file could not be recovered.
func WriteFile(path, token string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(token)
	return errors.Join(err, f.Close())
}
