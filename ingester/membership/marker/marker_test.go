package marker

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func create(t testing.TB) (*Marker, Paths) {
	m, dir := &Marker{}, t.TempDir()
	paths := Paths{Inside: filepath.Join(dir, "inside"), Outside: filepath.Join(dir, "outside")}
	require.NoError(t, m.Create(paths, "token"))
	t.Cleanup(func() { require.NoError(t, m.Close()) })
	return m, paths
}

func TestResume(t *testing.T) {
	var (
		m   *Marker
		p   Paths
		old []byte
	)
	for name, c := range map[string]struct {
		fault func() error
		want  string
	}{
		"crash":                {func() error { return nil }, ""},
		"crash inside Advance": {func() error { return os.WriteFile(p.Outside, old, 0o600) }, ""},
		"rollback":             {func() error { return os.WriteFile(p.Inside, old, 0o600) }, "restored"},
		"other token":          {func() error { return m.Create(p, "other") }, "another run"},
		"truncated":            {func() error { return os.Truncate(p.Inside, 8) }, "has 8 bytes"},
		"missing":              {func() error { return os.Remove(p.Outside) }, "no such file"},
		"symlink": {
			func() error { return errors.Join(os.Remove(p.Outside), os.Symlink(p.Inside, p.Outside)) }, "links",
		},
	} {
		m, p = create(t)
		old = bytes.Clone(m.inside)
		require.NoError(t, errors.Join(m.Advance(), m.Close(), c.fault()), name)

		if err := m.Resume(p, "token"); c.want != "" {
			require.ErrorContains(t, err, c.want, name)
			require.Nil(t, m.inside, name)
		} else {
			require.NoError(t, err, name)
			require.Equal(t, m.inside, m.outside, name)
		}
	}
}

func TestCreateFollowsNoSymlink(t *testing.T) {
	m, p := create(t)
	target := p.Outside + ".target"
	require.NoError(t, errors.Join(os.Remove(p.Outside), os.Symlink(target, p.Outside)))
	require.NoError(t, m.Create(p, "token"))
	require.NoFileExists(t, target)
}

func TestAdvanceReportsTruncatedFile(t *testing.T) {
	m, p := create(t)
	require.NoError(t, os.Truncate(p.Outside, 0))
	require.Error(t, m.Advance())
}

func BenchmarkAdvance(b *testing.B) {
	m, _ := create(b)
	b.ReportAllocs()
	for b.Loop() {
		if err := m.Advance(); err != nil {
			b.Fatal(err)
		}
	}
}
