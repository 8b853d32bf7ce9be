package rulestore

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/leasecheck"
)

func chargedStore(t *testing.T, bkt bucket.Bucket, stateBytes int64) *Store {
	s := newStore(bkt)
	s.ChargeTo(leasecheck.Accounts(t, memaccount.Config{StateBytes: stateBytes, DefaultLimit: 64 << 20}))
	return s
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func serveTo(ctx context.Context, w http.ResponseWriter, s *Store, method, path, body string) {
	r := httptest.NewRequestWithContext(tenant.WithID(ctx, "t"), method, path, strings.NewReader(body))
	s.Handler("").ServeHTTP(w, r)
}

func serve(t *testing.T, s *Store, method, path, body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	serveTo(t.Context(), w, s, method, path, body)
	return w
}

func TestChargeCoversDefinitions(t *testing.T) {
	for _, entries := range []int{0, 1, 9, 15, 60} {
		bkt, g := bucket.NewInMemory(), group("n", "g", slices.Repeat([]string{"up"}, 2000)...)
		for i := range g.Rules {
			g.Rules[i].Annotations = map[string]string{}
			for j := range entries {
				g.Rules[i].Annotations[fmt.Sprint("k", j)] = "text"
			}
		}
		store(t, newStore(bkt), "t", g)
		s, before := chargedStore(t, bkt, 1<<30), liveHeap()
		_, err := s.Get(t.Context(), "t")
		require.NoError(t, err)
		heap, charged := liveHeap()-before, s.accounts.Usage("t")["rules"]
		require.Less(t, heap, charged+100_000, entries)
		require.Less(t, charged, 2*heap, entries)
	}
}

func TestOversizedStoredRulesAreOmittedAndCanBeDeleted(t *testing.T) {
	bkt, dir := bucket.NewInMemory(), t.TempDir()
	large := newStore(bkt)
	large.EnableLocalCache(dir)
	var stored *Set
	for i := range 8 {
		g := group("n", fmt.Sprint(i), strings.Repeat("x", 500_000))
		g.SourceTenants = []string{"t"}
		stored = store(t, large, "t", g)
	}
	_, err := large.Sets(t.Context())
	require.NoError(t, err)

	for range 2 { // The second start reads the cache file of the first.
		s, before := chargedStore(t, bkt, 2<<20), liveHeap()
		s.EnableLocalCache(dir)
		sets, err := s.Sets(t.Context())
		require.NoError(t, err)
		require.Less(t, liveHeap()-before, int64(1<<20))
		require.Equal(t, stored.Groups[0], sets["t"].Groups[0])
		require.ErrorIs(t, sets["t"].Groups[7].OmittedError(), memaccount.ErrExhausted)
	}

	s := chargedStore(t, bkt, 2<<20)
	require.Equal(t, 422, serve(t, s, "GET", "/", "").Code)
	require.Equal(t, 422, serve(t, s, "POST", "/n", "name: new").Code)
	full := s.accounts.NewCharge("t", memaccount.Alerts)
	full.Force(1 << 30)
	require.Equal(t, 202, serve(t, s, "DELETE", "/n/7", "").Code)
	require.Equal(t, 202, serve(t, s, "DELETE", "/n/0", "").Code)
	set, err := large.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, stored.Groups[1:7], set.Groups, "omitted groups must survive a change")

	full.Release()
	require.Equal(t, 200, serve(t, s, "GET", "/n/1", "").Code)
	require.Equal(t, 202, serve(t, s, "DELETE", "/n", "").Code)
	require.Empty(t, s.accounts.Usage("t"))
}

func TestGroupThatDoesNotFitIsRejected(t *testing.T) {
	s := chargedStore(t, bucket.NewInMemory(), 1<<20)
	body := func(n int) string { return "name: g\nrules:\n" + strings.Repeat("- {record: a, expr: b}\n", n) }
	require.Equal(t, 422, serve(t, s, "POST", "/n", body(1000)).Code)
	require.Equal(t, 202, serve(t, s, "POST", "/n", body(10)).Code)
	full := s.accounts.NewCharge("t", memaccount.Alerts)
	full.Force(1 << 20)
	require.Equal(t, 429, serve(t, s, "POST", "/n", body(11)).Code)
	require.Equal(t, 202, serve(t, s, "POST", "/n", body(9)).Code)
}

// stalledWriter calls a function at the first write.
type stalledWriter struct {
	http.ResponseWriter

	stalled func()
}

func (w stalledWriter) Write(b []byte) (int, error) {
	w.stalled()
	return len(b), nil
}

func TestListIsStreamedAndCharged(t *testing.T) {
	s := chargedStore(t, bucket.NewInMemory(), 1<<30)
	store(t, s, "t", group("n", "g", slices.Repeat([]string{strings.Repeat("x", 1000)}, 2000)...))
	var heap, charged int64
	before := liveHeap()
	serveTo(t.Context(), stalledWriter{httptest.NewRecorder(), sync.OnceFunc(func() {
		heap, charged = liveHeap()-before, s.accounts.Usage("t")["requests"]
	})}, s, "GET", "/", "")
	require.Less(t, heap, int64(500_000))
	require.Greater(t, charged, int64(2_000_000))
	require.Zero(t, s.accounts.Usage("t")["requests"])
}

func TestStreamedListKeepsAllStrings(t *testing.T) {
	s, want := newStore(bucket.NewInMemory()), map[string][]Spec{}
	for _, text := range []string{
		"a", "a\n\n", " a\n b", "a\nrules: []\n  rules: []\n", "a 0\n", "a\u2028b\n", strings.Repeat("a b", 100),
	} {
		for _, g := range []Group{group(text, text, text, text), group(text, "second", text)} {
			g.Labels = map[string]string{text: text, "rules": "[]"}
			store(t, s, "t", g)
			want[text] = append(want[text], g.Spec())
		}
	}
	var got map[string][]Spec
	_, err := decodeUntrusted(serve(t, s, "GET", "/", "").Body.Bytes(), &got, admitAll)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func admitAll(int64) error { return nil }

// hookedParser calls a function before each expression.
type hookedParser struct {
	parser.Parser

	before func()
}

func (p hookedParser) ParseExpr(text string) (parser.Expr, error) {
	p.before()
	return p.Parser.ParseExpr(text)
}

func TestPostIsChargedAndStopsWhenCanceled(t *testing.T) {
	for _, rule := range []string{"- {record: a, expr: b, labels: {a,b,c,d}}\n", "- *r\n"} {
		s := chargedStore(t, bucket.NewInMemory(), 1<<30)
		body := "name: g\nrules:\n- &r {record: a, expr: b, labels: {a,b}}\n" + strings.Repeat(rule, 3000)
		ctx, cancel := context.WithCancel(t.Context())
		before, calls := liveHeap(), 0
		s.expressions = hookedParser{expressions(), func() {
			if calls++; calls == 1 {
				require.Less(t, liveHeap()-before, s.accounts.Usage("t")["requests"])
			}
			cancel()
		}}
		serveTo(ctx, httptest.NewRecorder(), s, "POST", "/n", body)
		cancel()
		require.Equal(t, 1, calls)
		require.Empty(t, s.accounts.Usage("t"))
	}
}
