// Package completion implements "duramenctl completion", which generates shell completion scripts from the
// command tree. Command returns it for the command table. A script contains all command and flag names, so
// a completion does not run duramenctl.
package completion

import (
	"context"
	"flag"
	"fmt"
	"strings"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// A script consists of a function that prints the candidates for a command path, and of code that finds
// the longest known path on the command line. File names complete all other arguments.
type script struct {
	entry string // format of one case, with the path and its candidates
	text  string // format of the script, with all cases
}

const (
	posixEntry = "    '%s') echo '%s' ;;\n"
	posixWords = `_duramenctl_words() {
  case "$1" in
%s    *) return 1 ;;
  esac
}
`
	bashScript = posixWords + `_duramenctl() {
  local at=duramenctl word current=${COMP_WORDS[COMP_CWORD]}
  for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
    _duramenctl_words "$at $word" >/dev/null || break
    at="$at $word"
  done
  COMPREPLY=()
  for word in $(compgen -W "$(_duramenctl_words "$at")" -- "$current"); do
    if [[ $word != -* || $current == -* ]]; then COMPREPLY+=("$word"); fi
  done
}
complete -o default -F _duramenctl duramenctl
`
	zshScript = posixWords + `_duramenctl() {
  local at=duramenctl word
  for word in "${(@)words[2,CURRENT-1]}"; do
    _duramenctl_words "$at $word" >/dev/null || break
    at="$at $word"
  done
  local -a found=($(_duramenctl_words "$at"))
  [[ $PREFIX == -* ]] || found=(${found:#-*})
  if compset -P '-*='; then _files; else compadd -a found || _files; fi
}
compdef _duramenctl duramenctl
`
	fishEntry  = "    case '%s'\n      string split -n ' ' -- '%s'\n"
	fishScript = `function __duramenctl_words
  switch $argv[1]
%s    case '*'
      return 1
  end
  return 0
end
function __duramenctl_candidates
  set -l at duramenctl
  for word in (commandline -opc)[2..]
    __duramenctl_words "$at $word" >/dev/null; or break
    set at "$at $word"
  end
  set -l pattern '^[^-].*'
  string match -q -- '-*' (commandline -ct); and set pattern '^-.*'
  string match -q -- '*=*' (commandline -ct); and return 1
  __duramenctl_words $at | string match -r -- $pattern
end
complete -c duramenctl -f -n '__duramenctl_candidates >/dev/null' -a '(__duramenctl_candidates)'
`
)

var scripts = map[string]script{
	"bash": {posixEntry, bashScript},
	"zsh":  {posixEntry, zshScript},
	"fish": {fishEntry, fishScript},
}

// Command returns the "completion" command for the tree that root returns.
func Command(root func() cli.Command) cli.Command {
	return cli.Command{
		Name: "completion", Args: "bash|zsh|fish", Summary: "print a shell completion script",
		Long: `Add the line for your shell to its startup file:

  bash  source <(duramenctl completion bash)
  zsh   source <(duramenctl completion zsh)    (after compinit)
  fish  duramenctl completion fish | source`,
		Example: "duramenctl completion bash",
		Run: func(_ context.Context, env cli.Env, args []string) error {
			s, ok := scripts[strings.Join(args, " ")]
			if !ok {
				return cli.Usagef("expected bash, zsh or fish as argument")
			}
			_, err := fmt.Fprintf(env.Stdout, s.text, s.cases(root(), "duramenctl"))
			return err
		},
	}
}

// cases returns the cases of a command and of all its subcommands.
func (s script) cases(c cli.Command, path string) string {
	var words []string
	var below strings.Builder
	for _, next := range c.Commands {
		words = append(words, next.Name)
		below.WriteString(s.cases(next, path+" "+next.Name))
		if next.Name == c.Default {
			c.Flags = next.Flags
		}
	}
	if c.Flags != nil {
		var f flag.FlagSet
		c.Flags(&f)
		f.VisitAll(func(f *flag.Flag) { words = append(words, "-"+f.Name) })
	}
	return fmt.Sprintf(s.entry, path, strings.Join(words, " ")) + below.String()
}
