package cli

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// calls records the invocations of the commands that testCommands returns.
type calls struct {
	color string
	args  []string
	ran   int
	err   error
}

func testCommands(c *calls) Command {
	return Command{
		Name: "tool", Summary: "does things", Example: "tool paint -colour=red wall",
		Commands: []Command{
			{
				Name: "paint", Args: "[flags] THING...", Summary: "paints things", Long: "Two coats.",
				Example: "tool paint -colour=red wall\ntool paint door",
				Flags:   func(f *flag.FlagSet) { f.StringVar(&c.color, "colour", "white", "The `name` of a colour.") },
				Run: func(_ context.Context, env Env, args []string) error {
					c.ran++
					c.args = args
					fmt.Fprint(env.Stdout, "painted")
					return c.err
				},
			},
			{Name: "wall", Summary: "walls", Commands: []Command{{
				Name: "list", Summary: "lists walls", Example: "tool wall list",
				Run: func(context.Context, Env, []string) error { c.ran++; return c.err },
			}}},
		},
	}
}

// invoke runs the test commands and returns the exit code and the output.
func invoke(t *testing.T, c *calls, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	env := Env{Stdout: &out, Stderr: &errs}
	code = Main(t.Context(), testCommands(c), args, env)
	return code, out.String(), errs.String()
}

func TestFlagsMayFollowArguments(t *testing.T) {
	for _, args := range [][]string{
		{"paint", "-colour=red", "wall", "door"},
		{"paint", "wall", "-colour", "red", "door"},
		{"paint", "wall", "door", "--colour=red"},
	} {
		var c calls
		code, out, errs := invoke(t, &c, args...)
		require.Equal(t, ExitOK, code, errs)
		require.Equal(t, calls{color: "red", args: []string{"wall", "door"}, ran: 1}, c)
		require.Equal(t, "painted", out)
		require.Empty(t, errs)
	}
	var c calls
	code, _, _ := invoke(t, &c, "paint", "wall", "--", "-colour=red", "--")
	require.Equal(t, ExitOK, code)
	require.Equal(t, calls{color: "white", args: []string{"wall", "-colour=red", "--"}, ran: 1}, c)
}

func TestExitCodes(t *testing.T) {
	cause := errors.New("no paint")
	for _, tt := range []struct {
		err    error
		code   int
		stderr string
	}{
		{nil, ExitOK, ""},
		{cause, ExitFailed, "tool paint: no paint\n"},
		{context.Canceled, ExitFailed, "tool paint: context canceled\n"},
		{Usagef("-colour: %w", cause), ExitUsage, "tool paint: -colour: no paint\nRun \"tool paint -h\" for help.\n"},
		{CheckFailed(cause), ExitCheckFailed, "tool paint: no paint\n"},
		{fmt.Errorf("wall: %w", CheckFailed(cause)), ExitCheckFailed, "tool paint: wall: no paint\n"},
	} {
		code, _, errs := invoke(t, &calls{err: tt.err}, "paint")
		require.Equal(t, tt.code, code, "%v", tt.err)
		require.Equal(t, tt.stderr, errs)
	}
	require.NoError(t, CheckFailed(nil))
	require.ErrorIs(t, CheckFailed(cause), ErrCheckFailed)
	require.ErrorIs(t, CheckFailed(cause), cause)
	require.ErrorIs(t, Usagef("x: %w", cause), cause)
}

func TestInvalidCommandLineRunsNothing(t *testing.T) {
	for _, tt := range []struct {
		args   []string
		stderr string
	}{
		{nil, "Usage:\n  tool COMMAND"},
		{[]string{"wall"}, "Usage:\n  tool wall COMMAND"},
		{[]string{"pant"}, `unknown command "pant"; did you mean paint?`},
		{[]string{"xyzzy"}, "tool: unknown command \"xyzzy\"\nRun \"tool -h\" for help.\n"},
		{[]string{"wall", "lost"}, `tool wall: unknown command "lost"; did you mean list?`},
		{[]string{"help", "pain"}, `unknown command "pain"; did you mean paint?`},
		{[]string{"-colour=red", "paint"}, "flag -colour=red must come after the command name"},
		{
			[]string{"paint", "-color=red"},
			"flag provided but not defined: -color; did you mean -colour?\nRun \"tool paint -h\" for help.",
		},
	} {
		var c calls
		code, out, errs := invoke(t, &c, tt.args...)
		require.Equal(t, ExitUsage, code, "%q", tt.args)
		require.Contains(t, errs, tt.stderr)
		require.Empty(t, out)
		require.Zero(t, c.ran)
	}
}

func TestHelpAtEveryLevel(t *testing.T) {
	const paint = `tool paint: paints things

Usage:
  tool paint [flags] THING...

Two coats.

Example:
  tool paint -colour=red wall
  tool paint door

Flags:
  -colour name
    	The name of a colour. (default "white")
`
	for _, args := range [][]string{
		{"paint", "-h"}, {"paint", "--help"}, {"paint", "wall", "-help"}, {"help", "paint"}, {"-h", "paint"},
	} {
		var c calls
		code, out, errs := invoke(t, &c, args...)
		require.Equal(t, ExitOK, code)
		require.Equal(t, paint, out, "%q", args)
		require.Empty(t, errs)
		require.Zero(t, c.ran)
	}
	for _, args := range [][]string{{"-h"}, {"help"}, {"--help"}} {
		code, out, _ := invoke(t, &calls{}, args...)
		require.Equal(t, ExitOK, code)
		require.Contains(t, out, "  paint  paints things\n  wall   walls\n")
		require.Contains(t, out, "Example:\n  tool paint -colour=red wall\n")
	}
	for _, args := range [][]string{{"wall", "help", "list"}, {"help", "wall", "list"}, {"wall", "list", "-h"}} {
		code, out, _ := invoke(t, &calls{}, args...)
		require.Equal(t, ExitOK, code)
		require.Contains(t, out, "tool wall list: lists walls\n")
	}
}

func TestServerURL(t *testing.T) {
	for in, want := range map[string]string{
		"http://a:1":   "http://a:1",
		"https://a/":   "https://a",
		"http://a/x//": "http://a/x",
		"a:9009":       "",
		"":             "",
		"ftp://a":      "",
		"http://":      "",
		"http://a b":   "",
	} {
		s := Server{URL: in}
		err := s.Validate()
		if want == "" {
			require.ErrorIs(t, err, ErrUsage, in)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, want, s.URL)
	}
}

func TestServerAuthAndTLSFlags(t *testing.T) {
	for name, s := range map[string]Server{
		"username without password": {URL: "https://a", Username: "u"},
		"password without username": {URL: "https://a", PasswordFile: "f"},
		"certificate without key":   {URL: "https://a", CertFile: "f"},
		"CA file without HTTPS":     {URL: "http://a", CAFile: "f"},
		"credentials in the URL":    {URL: "https://u:geheim@a"},
		"certificate without HTTPS": {URL: "http://a", CertFile: "f", KeyFile: "f"},
	} {
		err := s.Validate()
		require.ErrorIs(t, err, ErrUsage, name)
		require.NotContains(t, err.Error(), "geheim")
	}

	var user, password string
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		user, password, _ = r.BasicAuth()
	}))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(file, []byte("with space \r\n"), 0o600))
	s := Server{URL: server.URL, Username: "u", PasswordFile: file}
	transport, err := s.Transport(&http.Transport{})
	require.NoError(t, err)
	client := &http.Client{Transport: transport}
	defer client.CloseIdleConnections()
	res, err := client.Get(server.URL)
	require.NoError(t, err)
	require.NoError(t, res.Body.Close())
	require.Equal(t, []string{"u", "with space "}, []string{user, password})

	s.PasswordFile += ".nowhere"
	_, err = s.Transport(&http.Transport{})
	require.ErrorContains(t, err, "-basic-auth.password-file")
	_, err = (&Server{CAFile: "/nowhere"}).Transport(&http.Transport{})
	require.ErrorContains(t, err, "-tls: ca_file")
}

// TestPasswordIsNotSentToOtherServers checks that the password is sent neither after a redirect to
// another host, nor over HTTP if the configured URL uses HTTPS.
func TestPasswordIsNotSentToOtherServers(t *testing.T) {
	seen := map[string]bool{} // by path: whether the request carried a password
	record := func(_ http.ResponseWriter, r *http.Request) { _, _, seen[r.URL.Path] = r.BasicAuth() }
	other := httptest.NewServer(http.HandlerFunc(record))
	defer other.Close()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		record(w, r)
		switch r.URL.Path {
		case "/first":
			http.Redirect(w, r, "/second", http.StatusFound)
		case "/second":
			http.Redirect(w, r, other.URL+"/other", http.StatusFound)
		}
	}))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(file, []byte("secret"), 0o600))
	get := func(serverURL, requestURL string) {
		s := Server{URL: serverURL, Username: "u", PasswordFile: file}
		transport, err := s.Transport(&http.Transport{})
		require.NoError(t, err)
		client := &http.Client{Transport: transport}
		defer client.CloseIdleConnections()
		res, err := client.Get(requestURL)
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
	}
	get(server.URL, server.URL+"/first")
	require.Equal(t, map[string]bool{"/first": true, "/second": true, "/other": false}, seen)
	get(strings.Replace(server.URL, "http:", "https:", 1), server.URL+"/plain")
	require.False(t, seen["/plain"], "the password must not be sent over HTTP if the URL uses HTTPS")
}

func TestProgressWithoutTerminal(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		p := NewProgress(Env{Stderr: &out}, "copy", 100<<20, "bytes")
		p.Add(10 << 20)
		require.Empty(t, out.String(), "the update interval has not passed")
		time.Sleep(10 * time.Second)
		p.Add(10 << 20)
		require.Equal(t, "copy: 20.0 MiB/100 MiB (20%), 2.00 MiB/s, 40s left\n", out.String())
		out.Reset()
		time.Sleep(9 * time.Second)
		p.Set(90 << 20)
		require.Empty(t, out.String(), "the update interval has not passed again")
		time.Sleep(time.Second)
		p.Set(100 << 20)
		require.Equal(t, "copy: 100 MiB/100 MiB (100%), 5.00 MiB/s\n", out.String())
		out.Reset()
		p.Done()
		require.Equal(t, "copy: 100 MiB/100 MiB (100%), 5.00 MiB/s, took 20s\n", out.String())
		p.Done()
		p.Add(1)
		require.Equal(t, 1, bytes.Count(out.Bytes(), []byte("\n")), "nothing is printed after Done")
	})
}

func TestProgressOnATerminal(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		p := NewProgress(Env{Stderr: &out, Terminal: true}, "load", 0, "samples")
		time.Sleep(200 * time.Millisecond)
		p.Add(1000)
		p.Add(1000)
		require.Equal(t, "\rload: 1.00k samples, 5.00k/s\x1b[K", out.String())
		out.Reset()
		p.Clear()
		p.Clear()
		require.Equal(t, "\r\x1b[K", out.String(), "the line is cleared only once")
		out.Reset()
		p.Done()
		require.Equal(t, "\rload: 2.00k samples, 10.0k/s, took 200ms\x1b[K\n", out.String())
	})
}

func TestProgressDrawsABarOnATerminal(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		p := NewProgress(Env{Stderr: &out, Terminal: true}, "import", 40, "days")
		time.Sleep(time.Second)
		p.Add(10)
		require.Equal(t, "\rimport: [=====               ] 10/40 days (25%), 10/s, 3s left\x1b[K", out.String())
	})
}

func TestText(t *testing.T) {
	var b bytes.Buffer
	text := NewText(&b)
	text.Row("NAME", "SIZE", "NOTE")
	text.Row("ä", 5, "x")
	text.Linef("a line of %s", "its own")
	text.Row("long name", 12345, "y")
	require.NoError(t, text.Flush())
	require.Equal(t, "NAME  SIZE  NOTE\nä     5     x\na line of its own\nlong name  12345  y\n", b.String())
}

func TestResponseErrorNamesTheMissingFlag(t *testing.T) {
	for body, flagName := range map[string]string{
		"missing token: send it in the header":            "-token-file",
		"missing tenant ID: set the header X-Scope-OrgID": "-tenant",
	} {
		require.ErrorContains(t, Response{Status: http.StatusUnauthorized, Body: []byte(body)}.Error(), flagName)
	}
}
