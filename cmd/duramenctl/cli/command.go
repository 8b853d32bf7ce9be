// Package cli runs a tree of commands on the flag package of the standard library: usage with an example at every
// level, exit codes that scripts can rely on, and progress of long work. It knows no command of its own and takes its
// outputs from the caller, so that a test runs a command as a shell would. Read cmd/duramenctl next, which holds the table
// of commands.
package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/settings"
)

// Command is one node of the tree: a group with Commands and no Run, or a leaf with Run.
type Command struct {
	Name    string // one word
	Args    string // what follows the name, such as "[flags] EXPR"
	Summary string // one line without a period
	Long    string // optional: what is worth knowing, in paragraphs
	Example string // at least one line that can be pasted

	// Flags registers the command's flags on a fresh set, with defaults that hold when a flag is not given.
	Flags func(f *flag.FlagSet)
	// Run does the work. It returns when ctx ends. args are the arguments that are no flags.
	Run func(ctx context.Context, env Env, args []string) error

	Commands []Command
}

// Env is what a command may use of the process around it.
type Env struct {
	Stdout, Stderr io.Writer
	Terminal       bool // Stderr is a terminal
	Width          int  // columns of the terminal that Stdout is, 0 when it is none
}

// ProcessEnv is the environment of this process.
func ProcessEnv() Env {
	env := Env{Stdout: os.Stdout, Stderr: os.Stderr}
	if size, err := unix.IoctlGetWinsize(int(os.Stdout.Fd()), unix.TIOCGWINSZ); err == nil {
		env.Width = int(size.Col)
	}
	_, err := unix.IoctlGetWinsize(int(os.Stderr.Fd()), unix.TIOCGWINSZ)
	env.Terminal = err == nil
	return env
}

// Main runs the command that args name, below root, and returns the exit code. An error is written to env.Stderr.
func Main(ctx context.Context, root Command, args []string, env Env) int {
	path, err := run(ctx, root, root.Name, args, env)
	code := exitCode(err)
	if err != nil && !errors.Is(err, errHelpShown) {
		fmt.Fprintf(env.Stderr, "%s: %v\n", path, err)
		if code == ExitUsage {
			fmt.Fprintf(env.Stderr, "Run %q for help.\n", path+" -h")
		}
	}
	return code
}

// errHelpShown is the error of a command line that stops at a group.
var errHelpShown = Usagef("which command?")

// run returns the path of the command that it ran, or of the group in which there is none.
func run(ctx context.Context, c Command, path string, args []string, env Env) (string, error) {
	f := flag.NewFlagSet(c.Name, flag.ContinueOnError)
	f.SetOutput(io.Discard)
	if c.Flags != nil {
		c.Flags(f)
	}
	if c.Run != nil {
		rest, err := parse(f, args)
		switch {
		case errors.Is(err, flag.ErrHelp):
			writeHelp(env.Stdout, c, path, f)
			return path, nil
		case err != nil:
			return path, marked{err, ErrUsage}
		}
		return path, c.Run(ctx, env, rest)
	}
	if len(args) == 0 {
		writeHelp(env.Stderr, c, path, f)
		return path, errHelpShown
	}
	if slices.Contains([]string{"help", "-h", "--h", "-help", "--help"}, args[0]) {
		if len(args) == 1 {
			writeHelp(env.Stdout, c, path, f)
			return path, nil
		}
		args = append(slices.Clone(args[1:]), "-h") // that of the command which the others name
	}
	name := args[0]
	names := make([]string, len(c.Commands))
	for i, next := range c.Commands {
		if next.Name == name {
			return run(ctx, next, path+" "+name, args[1:], env)
		}
		names[i] = next.Name
	}
	if strings.HasPrefix(name, "-") {
		return path, Usagef("flag %s stands before the command", name)
	}
	return path, Usagef("unknown command %q%s", name, settings.DidYouMean(name, names))
}

// parse sets the flags that args give and returns the other arguments. Unlike flag.Parse it takes flags behind
// arguments too; what follows "--" is never a flag.
func parse(f *flag.FlagSet, args []string) (rest []string, err error) {
	for {
		if err := f.Parse(args); err != nil {
			return nil, err
		}
		left := f.Args()
		if ended := len(left) < len(args) && args[len(args)-len(left)-1] == "--"; ended || len(left) == 0 {
			return append(rest, left...), nil
		}
		rest, args = append(rest, left[0]), left[1:]
	}
}

// writeHelp writes what -h shows of a command, whose flags f has with their defaults.
func writeHelp(w io.Writer, c Command, path string, f *flag.FlagSet) {
	usage := c.Args
	if usage == "" && len(c.Commands) > 0 {
		usage = "COMMAND [flags]"
	}
	fmt.Fprintf(w, "%s: %s\n\nUsage:\n  %s\n", path, c.Summary, strings.TrimSpace(path+" "+usage))
	if c.Long != "" {
		fmt.Fprintf(w, "\n%s\n", c.Long)
	}
	if len(c.Commands) > 0 {
		fmt.Fprint(w, "\nCommands:\n")
		list := NewText(w)
		for _, next := range c.Commands {
			list.Row("  "+next.Name, next.Summary)
		}
		_ = list.Flush() // as with what stands before it, nobody is told
		fmt.Fprintf(w, "\nRun %q for the help of one.\n", path+" COMMAND -h")
	}
	if c.Example != "" {
		fmt.Fprintf(w, "\nExample:\n  %s\n", strings.ReplaceAll(c.Example, "\n", "\n  "))
	}
	if c.Flags != nil {
		fmt.Fprint(w, "\nFlags:\n")
		f.SetOutput(w)
		f.PrintDefaults()
	}
}

// Exit codes of every command.
const (
	// ExitDone: the work is done and what it found is right.
	ExitDone = 0
	// ExitFailed: the work could not be done, because a server is away, a file cannot be read or the user stopped it.
	ExitFailed = 1
	// ExitUsage: the command line is wrong. Nothing was done.
	ExitUsage = 2
	// ExitWrong: the work is done, and what it looked at is wrong, such as samples that miss or a bad block.
	ExitWrong = 3
)

// ErrWrong marks the error of a command that did all its work and found something wrong. Main answers ExitWrong.
var ErrWrong = errors.New("something is wrong")

// ErrUsage marks the error of a command line that cannot be followed. Main answers ExitUsage and names the help.
var ErrUsage = errors.New("wrong usage")

// marked is an error with one of the marks above. Its text is the error's own.
type marked struct{ err, mark error }

func (m marked) Error() string   { return m.err.Error() }
func (m marked) Unwrap() []error { return []error{m.err, m.mark} }

// Wrong marks err with ErrWrong. Wrong(nil) is nil.
func Wrong(err error) error {
	if err == nil {
		return nil
	}
	return marked{err, ErrWrong}
}

// Usagef returns an error marked with ErrUsage.
func Usagef(format string, args ...any) error {
	return marked{fmt.Errorf(format, args...), ErrUsage}
}

// exitCode maps the error of a command to the code that the process ends with.
func exitCode(err error) int {
	switch {
	case err == nil:
		return ExitDone
	case errors.Is(err, ErrUsage):
		return ExitUsage
	case errors.Is(err, ErrWrong):
		return ExitWrong
	default:
		return ExitFailed
	}
}
