package vmimport

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/testseed"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	march1    = 1740787200000 // 2025-03-01 in milliseconds
	dayMillis = 86400000
)

// stored maps the labels of a series to the bits of its values by timestamp.
type stored map[string]map[int64]uint64

func (s stored) add(series string, t int64, bits uint64) {
	if s[series] == nil {
		s[series] = map[int64]uint64{}
	}
	s[series][t] = bits
}

// fixture is a filesystem bucket that the command imports into.
type fixture struct {
	t           *testing.T
	dir         string
	bufferBytes int
}

// newFixture also checks that the command removes its temporary files.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	f, temporary := &fixture{t: t, dir: t.TempDir(), bufferBytes: 128 << 20}, t.TempDir()
	t.Setenv("TMPDIR", temporary)
	t.Cleanup(func() {
		left, err := os.ReadDir(temporary)
		require.NoError(t, err)
		require.Empty(t, left)
	})
	return f
}

// run runs the command, requires the exit code, and returns all output.
func (f *fixture) run(code int, args ...string) string {
	f.t.Helper()
	var out strings.Builder
	args = append([]string{"-bucket=" + f.dir, "-start=2025-03-01", "-end=2025-03-04"}, args...)
	im := &importer{now: time.Now(), bufferBytes: f.bufferBytes}
	got := cli.Main(f.t.Context(), im.command(), args, cli.Env{Stdout: &out, Stderr: &out})
	require.Equal(f.t, code, got, out.String())
	return out.String()
}

func (f *fixture) file(content string) string {
	f.t.Helper()
	path := filepath.Join(f.dir, "export.jsonl")
	require.NoError(f.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (f *fixture) blocks() []manifest.Block {
	f.t.Helper()
	bkt, err := bucket.NewFilesystem(f.dir)
	require.NoError(f.t, err)
	defer bkt.Close()
	m, err := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil).Current(f.t.Context(), "anonymous")
	require.NoError(f.t, err)
	return m.Blocks
}

// samples reads all listed blocks with Prometheus' block reader.
func (f *fixture) samples() stored {
	f.t.Helper()
	all := stored{}
	for _, listed := range f.blocks() {
		b, err := tsdb.OpenBlock(nil, filepath.Join(f.dir, "anonymous", listed.ULID.String()), nil, nil)
		require.NoError(f.t, err)
		q, err := tsdb.NewBlockQuerier(b, math.MinInt64, math.MaxInt64)
		require.NoError(f.t, err)
		set := q.Select(f.t.Context(), false, nil, labels.MustNewMatcher(labels.MatchRegexp, "any", ".*"))
		for set.Next() {
			for it := set.At().Iterator(nil); it.Next() != chunkenc.ValNone; {
				at, v := it.At()
				require.Equal(f.t, listed.MinTime/dayMillis, at/dayMillis, "a block has one day")
				all.add(set.At().Labels().String(), at, math.Float64bits(v))
			}
		}
		require.NoError(f.t, cmp.Or(set.Err(), q.Close(), b.Close()))
	}
	return all
}

func line(metric, values string, timestamps ...int64) string {
	return fmt.Sprintf(`{"metric":{%s},"values":[%s],"timestamps":%s}`+"\n",
		metric, values, strings.ReplaceAll(fmt.Sprint(timestamps), " ", ","))
}

func TestImportMapsValuesAndLabels(t *testing.T) {
	f, bits := newFixture(t), math.Float64bits
	f.run(cli.ExitOK, "-from="+f.file(
		line(`"__name__":"special"`, `null,"Infinity","-Infinity",1e-300`, march1, march1+1, march1+2, march1+3)+"\n"+
			line(`"job":"unnamed","empty":""`, `1`, march1)+
			line(`"__name__":"duplicates"`, `1,3,2,null,5`, march1+1, march1+1, march1+1, march1, march1)+
			line(`"__name__":"conflict"`, `null,2`, march1, march1+1)+line(`"__name__":"conflict"`, `7`, march1)+
			line(`"__name__":"edges"`, `1,2,3,4,5,6`, march1-1, march1, march1+dayMillis-1, march1+dayMillis,
				march1+3*dayMillis-1, march1+3*dayMillis)))

	require.Equal(t, stored{
		`{__name__="special"}`: {
			march1: value.StaleNaN, march1 + 1: bits(math.Inf(1)), march1 + 2: bits(math.Inf(-1)),
			march1 + 3: bits(1e-300),
		},
		`{job="unnamed"}`:         {march1: bits(1)},
		`{__name__="duplicates"}`: {march1: bits(5), march1 + 1: bits(3)},
		`{__name__="conflict"}`:   {march1: bits(7), march1 + 1: bits(2)},
		`{__name__="edges"}`: {
			march1: bits(2), march1 + dayMillis - 1: bits(3), march1 + dayMillis: bits(4),
			march1 + 3*dayMillis - 1: bits(5),
		},
	}, f.samples())
	require.Len(t, f.blocks(), 3)
}

func TestImportMergesUnsortedLinesWithAnyBuffer(t *testing.T) {
	random := rand.New(rand.NewPCG(testseed.New(t), 0))
	want, text := stored{}, ""
	for range 24 {
		name := fmt.Sprintf("m%d", random.IntN(4))
		var values []string
		var timestamps []int64
		for range 300 {
			n := random.Int64N(3 * 1440)
			values, timestamps = append(values, fmt.Sprint(n)), append(timestamps, march1+n*60000)
			want.add(`{__name__="`+name+`"}`, march1+n*60000, math.Float64bits(float64(n)))
		}
		text += line(`"__name__":"`+name+`"`, strings.Join(values, ","), timestamps...)
	}

	for _, bufferBytes := range []int{3 * headCost, 128 << 20} {
		t.Run(fmt.Sprint(bufferBytes), func(t *testing.T) {
			f := newFixture(t)
			f.bufferBytes = bufferBytes
			f.run(cli.ExitOK, "-from="+f.file(text))
			require.Equal(t, want, f.samples())
			require.Len(t, f.blocks(), 3)
		})
	}
}

func TestBuilderWritesPartsAtItsMemoryLimit(t *testing.T) {
	var text strings.Builder
	for i := range 1000 {
		text.WriteString(line(fmt.Sprintf(`"i":"%d"`, i), "1", march1))
	}
	b := &builder{dir: t.TempDir(), limit: headCost + 300*seriesCost}
	merged, err := b.merge(t.Context(), strings.NewReader(text.String()), period{time.Unix(0, 0), time.Now()})
	require.NoError(t, err)
	defer merged.Close()
	require.Len(t, b.parts, 4)
	require.EqualValues(t, 1000, merged.Meta().Stats.NumSeries)
}

func TestImportRecognizesAFileByItsContent(t *testing.T) {
	f := newFixture(t)
	first := line(`"a":"1"`, "1", march1)
	f.run(cli.ExitOK, "-from="+f.file(first))
	require.Contains(t, f.run(cli.ExitOK, "-from="+f.file(first)), "2025-03-01: already imported")
	require.Len(t, f.blocks(), 1)
	f.run(cli.ExitOK, "-from="+f.file(line(`"a":"2"`, "1", march1)))
	require.Len(t, f.samples(), 2)
}

// exportServer serves one sample at each end of the requested range. If fault is not nil, it
// serves the second day.
func exportServer(t *testing.T, fault *atomic.Pointer[http.HandlerFunc]) (url string, requests *atomic.Int64) {
	t.Helper()
	requests = new(atomic.Int64)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		start, startErr := time.Parse(time.RFC3339, r.FormValue("start"))
		end, endErr := time.Parse(time.RFC3339, r.FormValue("end"))
		switch {
		case startErr != nil || endErr != nil || !strings.HasSuffix(r.URL.Path, "/api/v1/export"):
			http.Error(w, "invalid request", http.StatusBadRequest)
		case fault != nil && fault.Load() != nil && start.UnixMilli() == march1+dayMillis:
			(*fault.Load())(w, r)
		default:
			io.WriteString(w, line(fmt.Sprintf(`"path":%q,"auth":%q`, r.URL.Path, r.Header.Get("Authorization")),
				"1,2", start.UnixMilli(), end.UnixMilli()))
		}
	}))
	t.Cleanup(s.Close)
	return s.URL, requests
}

func TestImportSkipsOnlyTheSameImport(t *testing.T) {
	f := newFixture(t)
	url, requests := exportServer(t, nil)
	secret := f.file("secret\n")
	for _, c := range []struct {
		args     []string
		requests int64
	}{
		{nil, 3},
		{nil, 0},
		{[]string{"-start=2025-02-28"}, 1},
		{[]string{"-end=2025-03-04T12:00:00Z"}, 1},
		{[]string{"-end=2025-03-05"}, 1},
		{[]string{"-force"}, 3},
		{[]string{"-match=up"}, 3},
		{[]string{"-tenant=other"}, 3},
		{[]string{"-from=" + url + "/select/0/prometheus"}, 3},
		{[]string{"-token-file=" + secret}, 3},
		{[]string{"-basic-auth.username=a", "-basic-auth.password-file=" + secret}, 3},
	} {
		f.run(cli.ExitOK, append([]string{"-from=" + url, "-tenant=anonymous"}, c.args...)...)
		require.Equal(t, c.requests, requests.Swap(0), c.args)
	}
	require.ElementsMatch(t, []string{
		`{path="/api/v1/export"}`, `{path="/select/0/prometheus/api/v1/export"}`,
		`{auth="Bearer secret", path="/api/v1/export"}`, `{auth="Basic YTpzZWNyZXQ=", path="/api/v1/export"}`,
	}, slices.Collect(maps.Keys(f.samples())))

	// Series deletions depend on the time in a ULID.
	require.WithinDuration(t, time.Now(), ulid.Time(f.blocks()[0].ULID.Time()), time.Hour)
}

func TestImportRepeatsARangeThatHasJustEnded(t *testing.T) {
	f := newFixture(t)
	url, requests := exportServer(t, nil)
	end := time.Now().Add(-time.Minute).Unix()
	for range 2 {
		f.run(cli.ExitOK, "-from="+url, fmt.Sprint("-start=", end-1), fmt.Sprint("-end=", end))
	}
	require.EqualValues(t, 2, requests.Load())
}

func TestImportNeverStoresAFailedDay(t *testing.T) {
	good := line(`"a":"partial"`, "1", march1+dayMillis)
	raw := func(response string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				io.WriteString(conn, "HTTP/1.1 "+response)
				conn.Close()
			}
		}
	}
	chunked := func(body string) string {
		return fmt.Sprintf("200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(body), body)
	}
	for name, c := range map[string]struct{ response, message string }{
		"cut after a line": {chunked(good), "unexpected EOF"},
		"cut in a line":    {chunked(good + good[:20]), "unexpected EOF"},
		"short body":       {"200 OK\r\nContent-Length: 999\r\n\r\n" + good, "unexpected EOF"},
		"no length":        {"200 OK\r\nConnection: close\r\n\r\n" + good, "cannot detect a truncated response"},
		"error as text":    {chunked(good+"\ntimeout exceeded\n") + "0\r\n\r\n", "timeout exceeded"},
		"unauthorized":     {"401 Unauthorized\r\nContent-Length: 2\r\n\r\nno", "401 Unauthorized: no"},
	} {
		t.Run(name, func(t *testing.T) {
			f, fault, handler := newFixture(t), new(atomic.Pointer[http.HandlerFunc]), raw(c.response)
			f.bufferBytes = 1
			fault.Store(&handler)
			url, requests := exportServer(t, fault)
			require.Regexp(t, "2025-03-02: .*"+c.message, f.run(cli.ExitFailed, "-from="+url))
			require.Len(t, f.blocks(), 1)

			fault.Store(nil)
			requests.Store(0)
			f.run(cli.ExitOK, "-from="+url)
			require.EqualValues(t, 2, requests.Load())
			require.Len(t, f.blocks(), 3)
			require.Len(t, f.samples(), 1)
		})
	}
}

func TestImportRejectsInvalidInput(t *testing.T) {
	f := newFixture(t)
	for _, args := range [][]string{
		{},
		{"-from=x", "-start="},
		{"-from=x", "-match=up"},
		{"-from=x", "-end=+1h"},
		{"-from=x", "-end=2025-03-01"},
		{"-from=x", "-tenant=a/b"},
		{"-from=x", "-tenant=duramen"},
		{"-from=x", "extra"},
	} {
		f.run(cli.ExitUsage, args...)
	}
	require.Contains(t, f.run(cli.ExitUsage, "-from=http://a:secret@localhost"), `-from: "http://a:xxxxx@`)

	good := line(`"a":"\uFFFD`+"\uFFFD"+`"`, "1", march1)
	for _, bad := range []string{
		line("\"a\":\"M\xfcnster\"", "1", march1), line(`"a\ud800":"b"`, "1", march1),
		good[:30], line(`"a":"b"`, "1,2", march1), line(``, "1", march1), line(`"":"b"`, "1", march1),
		line(`"a":"b"`, "true", march1), line(`"a":"`+strings.Repeat("x", 1<<20)+`"`, "1", march1),
	} {
		require.Contains(t, f.run(cli.ExitFailed, "-from="+f.file(good+bad)), "line 2: ")
	}
	require.Contains(t, f.run(cli.ExitFailed, "-from="+f.file(strings.Repeat(" ", maxLineBytes))), "token too long")
	require.Empty(t, f.blocks())
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(line(`"__name__":"a","b":"","c":"\u00e4"`, `1.5,null,"-Infinity",2`, 3, 2, 2, -1)))
	f.Add([]byte("\n{}\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = decode(bytes.NewReader(data), period{time.Unix(0, 0), time.UnixMilli(march1)}, &skipped{},
			func(lset labels.Labels, samples []sample) error {
				require.False(t, lset.IsEmpty())
				require.NotEmpty(t, samples)
				previous := int64(-1)
				for _, s := range samples {
					require.True(t, previous < s.t && s.t < march1)
					previous = s.t
				}
				return nil
			})
	})
}

func TestImportReportsSkippedSamples(t *testing.T) {
	f := newFixture(t)
	f.run(cli.ExitFailed, "-from="+f.file(line(`"a":"1"`, "1", march1/1000)))
	out := f.run(cli.ExitOK, "-from="+f.file(line(`"a":"1"`, "1,2,3,4", 1, 2, march1, march1)))
	require.Contains(t, out, "skipped 2 samples outside -start and -end, and 1 samples")
}

func TestImportReportsConflicts(t *testing.T) {
	f := newFixture(t)
	out := f.run(cli.ExitOK, "-from="+f.file(line(`"a":"b"`, `1,2`, march1, march1+1)+line(`"a":"b"`, `7`, march1)))
	require.Contains(t, out, "1 samples that have the timestamp of another sample")
	require.NotContains(t, out, "warning")

	out = f.run(cli.ExitOK, "-from="+f.file(line(`"a":"b"`, `3,3`, march1, march1+dayMillis)))
	require.Contains(t, out, "2025-03-01: warning: the tenant may have samples")
	require.NotContains(t, out, "2025-03-02: warning")
}

func TestServerIdentityIsStable(t *testing.T) {
	require.Equal(t, `{"source" "http://vm" "" "" "token" "" "" "" "" ""} "up"`,
		serverIdentity(cli.Server{URLFlag: "source", URL: "http://vm", TokenFile: "token"}, "up"))
}

func TestImportWaitsUntilQueryable(t *testing.T) {
	f := newFixture(t)
	var requests, visibleFrom atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		result := ""
		if r.Header.Get("Authorization") == "" && requests.Add(1) >= visibleFrom.Load() {
			result = "{}"
		}
		fmt.Fprintf(w, `{"data":{"result":[%s]}}`, result)
	}))
	defer server.Close()
	token := filepath.Join(t.TempDir(), "token") // Duramen must not receive the token of VictoriaMetrics.
	require.NoError(t, os.WriteFile(token, []byte("secret"), 0o600))
	export := fmt.Sprintf(`{"metric":{"__name__":"m"},"values":[1,2],"timestamps":[%d,%d]}`, march1, march1+dayMillis)
	args := []string{"-from=" + f.file(export+"\n"), "-tenant=anonymous", "-url=" + server.URL, "-token-file=" + token}

	visibleFrom.Store(2)
	require.Contains(t, f.run(cli.ExitOK, args...), "returned a sample from each of 2 blocks")
	require.EqualValues(t, 3, requests.Load())

	visibleFrom.Store(math.MaxInt64)
	require.Contains(t, f.run(cli.ExitCheckFailed, append(args, "-force", "-wait=1ms")...), "not queryable yet")
}
