package main

import (
	"context"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

var shellBlock = regexp.MustCompile("(?ms)^```sh\n(.*?)^```")

// substitution matches a shell command substitution, $(command).
var substitution = regexp.MustCompile(`\$\([^)]*\)`)

// TestDocumentedExamplesParse checks that every example in the reference and in the help names an
// existing command and uses valid flags.
func TestDocumentedExamplesParse(t *testing.T) {
	reference, err := os.ReadFile("../../docs/reference/duramenctl.md")
	require.NoError(t, err)
	var texts []string
	for _, m := range shellBlock.FindAllStringSubmatch(string(reference), -1) {
		texts = append(texts, m[1])
	}
	require.NotEmpty(t, texts)
	shown := strings.Join(texts, "\n")
	var walk func(c cli.Command, path string)
	walk = func(c cli.Command, path string) {
		texts = append(texts, c.Example)
		if c.Run != nil && path != "duramenctl version" {
			require.Contains(t, shown, path+" ", "docs/reference/duramenctl.md must have an example of each command")
		}
		for _, next := range c.Commands {
			walk(next, path+" "+next.Name)
		}
	}
	walk(root(), "duramenctl")

	n := 0
	for _, text := range texts {
		for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", " ")) {
			_, call, ok := strings.Cut(line, "duramenctl ")
			if !ok {
				continue
			}
			args := splitArgs(substitution.ReplaceAllString(call, "1"))
			ran := false
			var errs strings.Builder
			code := cli.Main(t.Context(), withStubbedRun(root(), &ran), args,
				cli.Env{Stdout: io.Discard, Stderr: &errs})
			require.Equal(t, cli.ExitOK, code, "%s: %s", line, errs.String())
			require.True(t, ran, line)
			n++
		}
	}
	require.Greater(t, n, 30)
}

// withStubbedRun returns a copy of the command tree in which every command only sets *ran.
func withStubbedRun(c cli.Command, ran *bool) cli.Command {
	if c.Run != nil {
		c.Run = func(context.Context, cli.Env, []string) error {
			*ran = true
			return nil
		}
	}
	commands := c.Commands
	c.Commands = nil
	for _, next := range commands {
		c.Commands = append(c.Commands, withStubbedRun(next, ran))
	}
	return c
}

// splitArgs splits a line into arguments like a shell. It supports only the syntax that the
// examples use: it handles single quotes, and stops at a comment, a pipe or a redirection.
func splitArgs(line string) (out []string) {
	var arg strings.Builder
	quoted, began := false, false
	end := func() {
		if began {
			out = append(out, arg.String())
		}
		arg.Reset()
		began = false
	}
	for _, r := range line {
		switch {
		case r == '\'':
			quoted, began = !quoted, true
		case !quoted && (r == ' ' || r == '\n'):
			end()
		case !quoted && !began && (r == '#' || r == '|' || r == '>'):
			return out
		default:
			began = true
			arg.WriteRune(r)
		}
	}
	end()
	return out
}
