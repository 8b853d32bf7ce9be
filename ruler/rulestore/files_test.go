package rulestore

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

func TestFiles(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	write := func(name, content string) { require.NoError(t, os.WriteFile(file(name), []byte(content), 0o600)) }
	write("a.yml", "groups: [{name: one, rules: []}, {name: two, rules: []}]")
	write("b.yml", "groups: [{name: one, rules: []}]")
	write("c.txt", "")
	f := NewFiles("t", []string{file("*.yml"), file("a.yml")}, expressions(), discardLogger(), nil)
	changes := 0
	f.OnChange(func() { changes++ })
	reloadTwice := func() *Set { // Reload twice, because a change takes effect at the second check.
		f.reload()
		f.reload()
		set, err := f.Get(t.Context(), "t")
		require.NoError(t, err)
		return set
	}
	f.reload()
	first, err := f.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, []string{file("a.yml") + "/one", file("a.yml") + "/two", file("b.yml") + "/one"}, names(first))
	require.Equal(t, 1, changes)
	require.Zero(t, first.Groups[0].ChangedAt, "evaluations that were missed before the start are replayed")
	require.Same(t, first, reloadTwice())
	require.NoError(t, f.Check())
	sets, err := f.Sets(t.Context())
	require.NoError(t, err)
	require.Equal(t, map[string]*Set{"t": first}, sets)
	none, err := f.Get(t.Context(), "u")
	require.NoError(t, err)
	require.Equal(t, &Set{Tenant: "u"}, none)

	require.NoError(t, os.Chtimes(file("a.yml"), time.Unix(9e9, 0), time.Unix(9e9, 0)))
	require.Same(t, first, reloadTwice())
	write("a.yml", "groups: [{name: one, rules: []}, {name: two, rules: [{record: r, expr: up}]}]")
	require.NoError(t, os.Chtimes(file("a.yml"), time.Unix(8e9, 0), time.Unix(8e9, 0)))
	f.reload()
	require.Equal(t, 1, changes, "the file may still be being written")
	second := reloadTwice()
	require.Equal(t, 2, changes)
	require.Equal(t, first.Groups[0], second.Groups[0], "the first group is unchanged")
	require.Equal(t, int64(8e12), second.Groups[1].ChangedAt)
	require.Len(t, second.Groups[1].Rules, 1)

	write("a.yml", "groups: [{name: one, rules: [{record: r, expr: up +}]}]")
	require.Same(t, second, reloadTwice())
	require.ErrorContains(t, f.Check(), "rule file "+file("a.yml"))
	require.ErrorContains(t, f.Check(), "could not parse expression")
	require.EqualValues(t, 1, testutil.ToFloat64(f.failed))
	require.NoError(t, os.Remove(file("b.yml")))
	require.Len(t, reloadTwice().Groups, 2)
	require.Error(t, f.Check())
	require.NoError(t, os.Remove(file("a.yml")))
	require.NoError(t, os.Mkdir(file("a.yml"), 0o700))
	require.Len(t, reloadTwice().Groups, 2, "an unreadable file keeps its groups")
	require.NoError(t, os.Remove(file("a.yml")))
	require.Empty(t, reloadTwice().Groups)
	require.ErrorContains(t, f.Check(), "file "+file("a.yml")+" does not exist")
	require.EqualValues(t, 1, testutil.ToFloat64(f.failed))
	write("a.yml", "groups: [{name: one, rules: []}]")
	require.Len(t, reloadTwice().Groups, 1)
	require.NoError(t, f.Check())
	require.Zero(t, testutil.ToFloat64(f.failed))
	require.ErrorContains(t, CheckFiles([]string{"["}, expressions(), discardLogger()), "syntax")
}

func TestServiceReloadsFiles(t *testing.T) {
	name := filepath.Join(t.TempDir(), "a.yml")
	faketime.Test(t, func(t *testing.T) {
		f := NewFiles("t", []string{name}, expressions(), discardLogger(), nil)
		s := f.Service()
		require.NoError(t, s.Start(t.Context()), "the service must start without the file")
		require.NoError(t, os.WriteFile(name, []byte("groups: [{name: one, rules: []}]"), 0o600))
		time.Sleep(2*filesInterval + 1)
		synctest.Wait()
		set, err := f.Get(t.Context(), "t")
		require.NoError(t, err)
		require.Len(t, set.Groups, 1)
		require.NoError(t, s.Stop())
	})
}

func TestSecondYAMLDocumentLogsWarning(t *testing.T) {
	name := filepath.Join(t.TempDir(), "rules.yml")
	content := "groups: [{name: one, rules: []}]\n---\ngroups: [{name: two, rules: []}]\n"
	require.NoError(t, os.WriteFile(name, []byte(content), 0o600))
	var log bytes.Buffer
	warnings := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	f := NewFiles("t", []string{name}, expressions(), warnings, nil)
	f.reload()
	require.NoError(t, f.Check())
	require.Equal(t, []string{name + "/one"}, names(f.current()))
	require.Contains(t, log.String(), "only the first document")
	require.Contains(t, log.String(), name)
}
