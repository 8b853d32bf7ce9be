package auth

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRejectedWritesAreAttributedOnlyByKnownHash(t *testing.T) {
	kept := testFile + strings.Replace(entry("old", "[a]", "[write]"), "}]", ", until: '2029-01-01T00:00:00Z'}]", 1)
	kept += entry("guest", "[a]", "[read], only: up")
	g := newTestGuard(t, kept+entry("gone", "[a]", "[write]")+entry("viewer", "[a]", "[read]")+
		entry("wide", "[team-*]", "[write]"))
	require.NoError(t, g.load(kept))
	var got []RejectedWrite
	g.opts.OnRejectedWrite = func(w RejectedWrite) { got = append(got, w) }

	for _, tc := range []struct {
		token, header string
		want          RejectedWrite
	}{
		{"guess", "a", RejectedWrite{"", "", false, "unknown_token", false}},
		{"", "a", RejectedWrite{"", "", false, "no_token", false}},
		{"gone", "b", RejectedWrite{"gone", "a", false, "removed_token", true}},
		{"viewer", "a", RejectedWrite{"viewer", "", false, "removed_token", true}},
		{"guest", "a", RejectedWrite{"guest", "", false, "permission", false}},
		{"old", "b", RejectedWrite{"old", "a", false, "expired_token", true}},
		{"one", "b", RejectedWrite{"one", "a", false, "tenant", false}},
		{"one", "../", RejectedWrite{"one", "a", false, "tenant", false}},
		{"two", "b", RejectedWrite{"two", "b", true, "permission", false}},
		{"wide", "team-x", RejectedWrite{"wide", "team-x", true, "removed_token", true}},
		{"wide", "b", RejectedWrite{"wide", "", false, "removed_token", true}},
	} {
		got = nil
		w := g.serve(Policy{Needs: Write}, bearer(http.MethodPost, "/", tc.token, tc.header))
		require.GreaterOrEqual(t, w.Code, 400)
		g.serve(Policy{Needs: Admin}, bearer(http.MethodPost, "/", tc.token, tc.header))
		require.Equal(t, []RejectedWrite{tc.want}, got)
	}
}

func TestLastUseSurvivesReloadAndRestore(t *testing.T) {
	used := func(g *testGuard) []TokenUse {
		return slices.DeleteFunc(slices.Collect(g.Tokens()), func(u TokenUse) bool { return u.LastUse == 0 })
	}
	g := newTestGuard(t, testFile)
	g.serve(Policy{Needs: Read}, bearer(http.MethodGet, "/", "one"))
	require.NoError(t, g.load(testFile+entry("new", "[a]", "[write], expect: continuous")))
	require.Len(t, used(g), 1)
	require.Equal(t, g.now.Unix(), used(g)[0].LastUse)
	require.ErrorContains(t, g.load(testFile+entry("new", "[a]", "[write], expect: often")), "expect is")

	next := newTestGuard(t, testFile)
	next.RestoreTokens(slices.Collect(g.Tokens()))
	require.Equal(t, used(g), used(next))
	require.Len(t, next.RemovedTokens(), 1)
	require.Equal(t, 401, next.serve(Policy{Needs: Write}, bearer(http.MethodPost, "/", "new")).Code)
}
