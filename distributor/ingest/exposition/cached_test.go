package exposition

import (
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/ingesttest"
	"github.com/duramendb/duramen/test/requesttest"
	"github.com/duramendb/duramen/test/testseed"
)

// describeImport returns all results of an import. The parameter timestamp keeps the origins from being random.
func describeImport(query, contentType, body string, cache conversioncache.Handle) string {
	req := httptest.NewRequest(http.MethodPost, "/?timestamp=7&"+query, nil)
	req.Header.Set("Content-Type", contentType)
	r := requesttest.New(64 << 20)
	err := convertImport(req, distributor.Input{Body: []byte(body), MaxTime: 10_000, Cache: cache}, &r.Request)
	return strings.Join(ingesttest.Describe(&r.Request, err), "\n")
}

func requireSameWithCache(t *testing.T, query, contentType, body string, cache conversioncache.Handle) {
	t.Helper()
	require.Equal(t, describeImport(query, contentType, body, conversioncache.Handle{}),
		describeImport(query, contentType, body, cache), "%s %s\n%s", query, contentType, body)
}

// randomBody returns lines with few different series, so that they repeat and collide. Some lines are invalid.
func randomBody(rng *rand.Rand, isOpenMetrics bool) string {
	pick := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	rarely := func(usual string, others ...string) string {
		if rng.IntN(20) > 0 {
			return usual
		}
		return pick(others...)
	}

	var b strings.Builder
	for range rng.IntN(10) {
		if rng.IntN(4) == 0 {
			b.WriteString(rarely(pick("# TYPE h histogram", "# TYPE h summary", "# TYPE a gauge", "# HELP a A."),
				"#TYPE h  Histogram", "# TYPE a untyped", "# comment", "#", "") + "\n")
			continue
		}
		b.WriteString(rarely(pick(`a`, `a{}`, `a{b="c",d="} 1"}`, `a{d="} 1",b="c"}`, `a{b=""}`, `a{job="x"}`,
			`h_bucket{le="1"}`, `h{quantile="1"}`, `{"a.b",c="\"\n"}`), ` a`, `a {b="c",}`, `a{b="c"`, `a{b="c",b="d"}`))
		b.WriteString(rarely(pick(" 1", " -2.5e3", " +1"),
			" NaN", " Inf", "\t1", "  1", " 1e999", " 0x1p1", "", " ", "1"))
		b.WriteString(rarely(pick("", " 1", " 2", " 20000"), " -1", " +1", " 1 ", " ", " 1.0001", " 1 2", " 1_0",
			" 9223372036854775808"))
		if isOpenMetrics {
			b.WriteString(pick("", ` # {id="1"} 2`))
		}
		b.WriteString(rarely("\n", "\r\n"))
	}
	if isOpenMetrics {
		b.WriteString("# EOF\n")
	}
	return b.String()
}

func TestCacheDoesNotChangeResults(t *testing.T) {
	queries := []string{"", "", "extra_label=job=x", "extra_label=job=y", "extra_label=__name__=z&extra_label=e="}
	for seed := range testseed.Each(t, 25) {
		rng, cache := rand.New(rand.NewPCG(seed, 0)), ingesttest.NewCache(1<<20)
		for range 200 {
			contentType := []string{"", "", openMetrics}[rng.IntN(3)]
			body := randomBody(rng, contentType == openMetrics)
			requireSameWithCache(t, queries[rng.IntN(len(queries))], contentType, body, cache)
		}
	}
}

func TestCachedLinesSkipTheParser(t *testing.T) {
	const known = "a 1\n# TYPE h histogram\nh_bucket{le=\"1\"} 2.5 3\n"
	cache := seriesCache{Handle: ingesttest.NewCache(1 << 20), root: protocolKey}
	describeImport("", "", known, cache.Handle)

	cache.buffers = &buffers{text: []byte(known + "b 1\n")}
	require.NoError(t, cache.replaceCachedLines(&requesttest.New(1<<20).Request))
	require.Equal(t, "#\n# TYPE h histogram\n#\nb 1\n", string(cache.text))
}

func FuzzCachedImport(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 0))
	for i := range 20 {
		body := randomBody(rng, i%2 == 0)
		f.Add(i%2 == 0, body, body)
	}
	f.Fuzz(func(t *testing.T, isOpenMetrics bool, earlier, body string) {
		contentType, cache := map[bool]string{true: openMetrics}[isOpenMetrics], ingesttest.NewCache(1<<30)
		describeImport("", contentType, earlier, cache)
		requireSameWithCache(t, "", contentType, body, cache)
		requireSameWithCache(t, "", contentType, body, cache)
	})
}
