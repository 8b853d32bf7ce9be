// Package cli is a small framework for command-line tools with subcommands, built on the standard
// flag package. Main runs a tree of Command values, prints help at every level, and maps errors to
// stable exit codes. Server is the HTTP client of the commands, and Text and Progress format their
// output.
//
// The package defines no commands itself. The caller supplies the output streams in Env, so that
// tests can run a command in process.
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

// Command is a node in the command tree. A group sets Commands and leaves Run nil. A runnable
// command sets Run.
type Command struct {
	Name    string // single word
	Args    string // usage text after the name, such as "[flags] EXPR"
	Summary string // one-line description without a final period
	Long    string // optional detailed description
	Example string // at least one complete command line

	Aliases []string // other spellings of Name, which the help omits
	NoArgs  bool     // true if positional arguments are a usage error

	// Flags registers the command's flags and their defaults on a new flag set.
	Flags func(f *flag.FlagSet)
	// Run executes the command with the positional arguments args. It must return when ctx is
	// canceled.
	Run func(ctx context.Context, env Env, args []string) error

	Commands []Command
	// Default is the name of the command that a group runs if the arguments name none. It may be empty.
	Default string
}

// Env holds the standard streams of a command and their terminal properties.
type Env struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Terminal       bool // true if Stderr is a terminal
	Width          int  // width of Stdout in columns, or 0 if it is not a terminal
	// Variables holds the environment variables, in the format of os.Environ.
	Variables []string
}

// Getenv returns the value of an environment variable, or "".
func (e Env) Getenv(name string) string {
	for _, variable := range e.Variables {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value
		}
	}
	return ""
}

// ProcessEnv returns an Env with the standard output, standard error and terminal properties of the
// current process.
func ProcessEnv() Env {
	env := Env{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Variables: os.Environ()}
	if size, err := unix.IoctlGetWinsize(int(os.Stdout.Fd()), unix.TIOCGWINSZ); err == nil {
		env.Width = int(size.Col)
	}
	_, err := unix.IoctlGetWinsize(int(os.Stderr.Fd()), unix.TIOCGWINSZ)
	env.Terminal = err == nil
	return env
}

// Main runs the subcommand of root that args select and returns the process exit code. If the
// command fails, Main prints the error to env.Stderr.
func Main(ctx context.Context, root Command, args []string, env Env) int {
	path, err := run(ctx, root, root.Name, args, env)
	code := exitCode(err)
	if err != nil && !errors.Is(err, errHelpShown) {
		// Errors quote files and responses, which can contain terminal escape sequences.
		for line := range strings.SplitSeq(path+": "+err.Error(), "\n") {
			fmt.Fprintln(env.Stderr, Printable(line))
		}
		if code == ExitUsage {
			fmt.Fprintf(env.Stderr, "Run %q for help.\n", path+" -h")
		}
	}
	return code
}

// errHelpShown is returned if the command line names a group but no subcommand. Main does not print
// it, because the group's help has already been printed.
var errHelpShown = Usagef("missing command")

// run resolves args to a command below c and runs that command. It returns the full name of the
// command, or of the last group reached if no command matches.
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
			return path, markedError{err, ErrUsage}
		case c.NoArgs && len(rest) > 0:
			return path, Usagef("this command takes no arguments")
		}
		if err := applyContext(f, env); err != nil {
			return path, err
		}
		return path, c.Run(ctx, env, rest)
	}

	wantsHelp := len(args) > 0 && slices.Contains([]string{"help", "-h", "--h", "-help", "--help"}, args[0])
	if c.Default != "" && !wantsHelp && (len(args) == 0 || strings.HasPrefix(args[0], "-")) {
		args = append([]string{c.Default}, args...)
	}
	if len(args) == 0 {
		writeHelp(env.Stderr, c, path, f)
		return path, errHelpShown
	}
	if wantsHelp {
		if len(args) == 1 {
			writeHelp(env.Stdout, c, path, f)
			return path, nil
		}
		args = append(slices.Clone(args[1:]), "-h") // Rewrite "help COMMAND" as "COMMAND -h".
	}

	name := args[0]
	names := make([]string, len(c.Commands))
	for i, next := range c.Commands {
		if next.Name == name || slices.Contains(next.Aliases, name) {
			return run(ctx, next, path+" "+name, args[1:], env)
		}
		names[i] = next.Name
	}

	if strings.HasPrefix(name, "-") {
		return path, Usagef("flag %s must come after the command name", name)
	}
	return path, Usagef("unknown command %q%s", name, settings.DidYouMean(name, names))
}

// parse parses the flags in args and returns the positional arguments. Unlike flag.Parse, it also
// accepts flags after positional arguments. All arguments after "--" are positional.
func parse(f *flag.FlagSet, args []string) (rest []string, err error) {
	for {
		if err := f.Parse(args); err != nil {
			return nil, suggestFlag(f, err)
		}
		left := f.Args()
		if ended := len(left) < len(args) && args[len(args)-len(left)-1] == "--"; ended || len(left) == 0 {
			return append(rest, left...), nil
		}
		rest, args = append(rest, left[0]), left[1:]
	}
}

// suggestFlag adds a hint to the error for an unknown flag. It returns other errors unchanged.
func suggestFlag(f *flag.FlagSet, err error) error {
	wrong, unknown := strings.CutPrefix(err.Error(), "flag provided but not defined: ")
	if !unknown {
		return err
	}
	if name := mimirtoolFlags[wrong]; f.Lookup(name) != nil {
		return fmt.Errorf("%w; did you mean -%s?", err, name)
	}
	var names []string
	f.VisitAll(func(f *flag.Flag) { names = append(names, "-"+f.Name) })
	return fmt.Errorf("%w%s", err, settings.Suggest(wrong, names))
}

// mimirtoolFlags maps flags of mimirtool and cortextool to their equivalents.
var mimirtoolFlags = map[string]string{
	"-address": "url", "-id": "tenant", "-key": "token-file", "-auth-token": "token-file", "-config.file": "config",
}

// writeHelp prints the help text of c to w. The flags of c must already be registered on f.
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
		_ = list.Flush() // Write errors are ignored throughout the help output.
		fmt.Fprintf(w, "\nRun %q for more information about a command.\n", path+" COMMAND -h")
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

// Exit codes shared by all commands.
const (
	// ExitOK means that the command succeeded and found no problems.
	ExitOK = 0
	// ExitFailed means that the command could not complete, for example because a server is
	// unreachable, a file is unreadable or the user interrupted it.
	ExitFailed = 1
	// ExitUsage means that the command line is invalid. The command has not changed anything.
	ExitUsage = 2
	// ExitCheckFailed means that the command completed and found a problem in the data, such as
	// missing samples or a corrupt block.
	ExitCheckFailed = 3
)

// ErrCheckFailed marks the error of a command that completed and found a problem in the data. Main
// maps it to ExitCheckFailed.
var ErrCheckFailed = errors.New("check failed")

// ErrUsage marks an error caused by an invalid command line. Main maps it to ExitUsage and prints
// how to get help.
var ErrUsage = errors.New("invalid usage")

// markedError wraps err so that errors.Is also matches mark, which is ErrCheckFailed or ErrUsage.
// The message of err is unchanged.
type markedError struct{ err, mark error }

func (m markedError) Error() string   { return m.err.Error() }
func (m markedError) Unwrap() []error { return []error{m.err, m.mark} }

// CheckFailed marks err as a problem that a command's check has found, so that errors.Is matches it
// with ErrCheckFailed. It returns nil if err is nil.
func CheckFailed(err error) error {
	if err == nil {
		return nil
	}
	return markedError{err, ErrCheckFailed}
}

// Usagef formats an error like fmt.Errorf and makes it match ErrUsage.
func Usagef(format string, args ...any) error {
	return markedError{fmt.Errorf(format, args...), ErrUsage}
}

// exitCode returns the process exit code for the error that a command returned.
func exitCode(err error) int {
	switch {
	case err == nil:
		return ExitOK
	case errors.Is(err, ErrUsage):
		return ExitUsage
	case errors.Is(err, ErrCheckFailed):
		return ExitCheckFailed
	default:
		return ExitFailed
	}
}
