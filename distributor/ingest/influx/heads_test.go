package influx

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/ingesttest"
	"github.com/duramendb/duramen/test/requesttest"
	"github.com/duramendb/duramen/test/testseed"
)

// describeConversion returns all results of a conversion. The bits of options select the limits and parameters.
func describeConversion(t *testing.T, body string, options uint8, cache conversioncache.Handle) string {
	t.Helper()
	r := requesttest.New(64 << 20)
	c := converter{
		r: &r.Request, body: []byte(body), now: time.UnixMilli(99), unit: time.Microsecond, cache: cache,
		suffix: options&1 != 0, utf8Names: options&2 != 0,
	}
	var err error
	query := url.Values{"db": {[]string{"", "d"}[options>>2&1]}}
	c.database, err = parseDatabase(query, []string{"", "db"}[options>>3&1])
	require.NoError(t, err)

	err = c.convert()
	return fmt.Sprintln(strings.Join(ingesttest.Describe(&r.Request, err), "\n"), c.textFields, c.hasPoints)
}

func requireSameWithCache(t *testing.T, body string, options uint8, cache conversioncache.Handle) {
	t.Helper()
	require.Equal(t, describeConversion(t, body, options, conversioncache.Handle{}),
		describeConversion(t, body, options, cache), "%d\n%s", options, body)
}

// randomBody returns lines with few different heads, so that they repeat and collide. Some lines are invalid, and
// some text fields span lines.
func randomBody(rng *rand.Rand) string {
	pick := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	var b strings.Builder
	for range rng.IntN(10) {
		b.WriteString(pick("m", "m", "a.b", "a_b", `a\ b`, `a\\ b`, " m", "#"))
		b.WriteString(pick("", ",k.1=v,db=x", ",db=x,k_1=v", `,k=a\ b`, `,k="`, ",k", ",k=a,"))
		b.WriteString(pick(" f=1", " value=2i,g=t", ` s="a",f=3`, ` f=4,s="a`, ` f=5"`, " f=1x", " ", " s=\"\xff"))
		b.WriteString(pick("", " 1", " 2", " 1000", " x") + pick("\n", "\n", "\r\n"))
	}
	return b.String()
}

func TestCacheDoesNotChangeResults(t *testing.T) {
	for seed := range testseed.Each(t, 10) {
		rng, cache := rand.New(rand.NewPCG(seed, 0)), ingesttest.NewCache(1<<20)
		for range 1000 {
			requireSameWithCache(t, randomBody(rng), uint8(rng.IntN(16)), cache)
		}
	}
}

func TestCachedHeadsSkipTheDecoder(t *testing.T) {
	const known = "cpu,a=b\\ c f=1,s=\"text\"\ndisk f=2 3\n"
	cache := ingesttest.NewCache(1 << 20)
	describeConversion(t, known, 0, cache)

	r := requesttest.New(1 << 20)
	c := converter{r: &r.Request, body: []byte(known + "new f=3"), cache: cache, buffers: &buffers{}}
	require.NoError(t, c.replaceCachedHeads())
	require.Equal(t, "m f=1,s=\"text\"\nm f=2 3\nnew f=3", string(c.body))
}

func FuzzCachedHeads(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 0))
	for options := range uint8(16) {
		body := randomBody(rng)
		f.Add(options, body, body)
	}
	f.Fuzz(func(t *testing.T, options uint8, earlier, body string) {
		cache := ingesttest.NewCache(1 << 30)
		describeConversion(t, earlier, options, cache)
		requireSameWithCache(t, body, options, cache)
		requireSameWithCache(t, body, options, cache)
	})
}
