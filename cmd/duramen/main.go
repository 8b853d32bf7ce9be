// Command duramen runs the Duramen server. By default one process runs all roles, and -target
// selects a subset. The command parses the configuration, builds the application and runs it until
// it receives SIGTERM or SIGINT. Package app lists the components that it starts.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/duramendb/duramen/cmd/duramen/app"
)

// Exit codes. A supervisor should restart the process after exitFailed, but not after exitUsage,
// which indicates an invalid configuration.
const (
	exitFailed = 1
	exitUsage  = 2
)

func main() { os.Exit(run()) }

func run() int {
	cmd, err := app.Parse(os.Args[1:], os.Environ())
	if err != nil {
		fmt.Fprintf(os.Stderr, "duramen: invalid configuration:\n%v\n", err)
		return exitUsage
	}
	if cmd.Action != app.Run {
		if err := app.Execute(cmd, os.Stdout); err != nil {
			fmt.Fprintf(os.Stderr, "duramen: %v\n", err)
			return exitUsage
		}
		return 0
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer context.AfterFunc(ctx, stop)() // After the first signal, a second one kills the process.
	a, err := app.New(cmd.Config, os.Stderr)
	if err == nil {
		a.SetGoMemoryLimit()
		a.AddSpareThread()
		err = a.Run(ctx)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "duramen: %v\n", err)
		return exitFailed
	}
	return 0
}
