// Package tenants implements the duramenctl commands that manage tenants and report on them.
// GroupCommand returns "duramenctl tenant". UsageCommand and LimitsCommand report on one tenant, and Command
// lists the tenants of an ingester or a bucket.
package tenants

import (
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// GroupCommand returns the "tenant" command group.
func GroupCommand() cli.Command {
	return cli.Command{
		Name: "tenant", Summary: "create, list, check and delete tenants", Example: "duramenctl tenant list",
		Commands: []cli.Command{
			listCommand(),
			healthCommand(),
			createCommand(),
			deleteCommand(),
			undeleteCommand(),
		},
	}
}
