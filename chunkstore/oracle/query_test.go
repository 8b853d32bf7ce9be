package oracle

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
)

// testQuery is a randomly generated query.
type testQuery struct {
	seed       uint64
	mint, maxt int64
	matchers   []*labels.Matcher
	hints      *storage.SelectHints
	sorted     bool
	// readMode is the order in which the series are read. See testQuery.read.
	readMode int
}

// The modes for reading the series of a result.
const (
	streaming = iota // Samples of each series before the next series.
	expanded         // All series, then their samples in order, like the PromQL engine.
	shuffled         // All series, then their samples in random series order.
	seeking          // All series, then their samples with a mix of Next and Seek.
	numReadModes
)

func (a testQuery) String() string {
	h := "none"
	if a.hints != nil {
		h = fmt.Sprintf("%+v", *a.hints)
	}
	return fmt.Sprintf("%v in [%d, %d], sorted %t, read %d, hints %s",
		a.matchers, a.mint, a.maxt, a.sorted, a.readMode, h)
}

// cloneMatchers returns a copy of the matchers for one call, because Prometheus sorts them in
// place.
func (a testQuery) cloneMatchers() []*labels.Matcher { return slices.Clone(a.matchers) }

// selectHints returns a copy of the hints for one call.
func (a testQuery) selectHints() *storage.SelectHints {
	if a.hints == nil {
		return nil
	}
	h := *a.hints
	return &h
}

func (w *fixture) randomQuery(r *rand.Rand) testQuery {
	a := testQuery{seed: r.Uint64(), sorted: r.IntN(3) > 0, readMode: r.IntN(numReadModes)}
	length := w.MaxTime - w.MinTime
	a.mint = w.MinTime - 500 + r.Int64N(length+1000)
	switch r.IntN(4) {
	case 0:
		a.mint, a.maxt = w.MinTime-1, w.MaxTime+1
	case 1:
		a.maxt = a.mint + r.Int64N(100)
	default:
		a.maxt = a.mint + r.Int64N(length)
	}
	for range 1 + min(r.IntN(4), r.IntN(4)) {
		a.matchers = append(a.matchers, w.randomMatcher(r))
	}
	if r.IntN(4) > 0 {
		a.hints = &storage.SelectHints{Start: a.mint, End: a.maxt, Step: r.Int64N(2) * 60}
		switch r.IntN(5) {
		case 0:
			a.hints.ShardCount = 1 + r.Uint64N(4)
			a.hints.ShardIndex = r.Uint64N(a.hints.ShardCount)
		case 1:
			a.hints.Func = "series"
		}
	}
	return a
}

// randomMatcher returns a matcher of any type. Its name and value may or may not occur in the
// blocks.
func (w *fixture) randomMatcher(r *rand.Rand) *labels.Matcher {
	if r.IntN(4) == 0 {
		return labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
	}
	names := []string{
		labels.MetricName, "Zone", "größe", "i", "mod", "pod", "rare0", "url", "z", "absent", "replica", "Cluster",
	}
	name := names[r.IntN(len(names))]
	if r.IntN(2) == 0 {
		name = labels.MetricName
	}
	value := func() string {
		for range 5 {
			if v := w.Labels[r.IntN(len(w.Labels))].Get(name); v != "" {
				return v
			}
		}
		return []string{"", "m0", "none"}[r.IntN(3)]
	}
	quoted := func() string { return regexp.QuoteMeta(value()) }
	types := []labels.MatchType{labels.MatchEqual, labels.MatchNotEqual, labels.MatchRegexp, labels.MatchNotRegexp}
	typ := types[r.IntN(len(types))]
	if typ == labels.MatchEqual || typ == labels.MatchNotEqual {
		v := value()
		if r.IntN(6) == 0 {
			v = ""
		}
		return labels.MustNewMatcher(typ, name, v)
	}
	var pattern string
	switch v := value(); r.IntN(9) {
	case 0:
		pattern = quoted() + "|" + quoted() + "|none"
	case 1:
		pattern = regexp.QuoteMeta(v[:len(v)/2]) + ".*"
	case 2:
		pattern = ".*" + regexp.QuoteMeta(v[len(v)/2:])
	case 3:
		pattern = ".*[02468]"
	case 4:
		pattern = quoted() + "|"
	case 5:
		pattern = ""
	case 6:
		pattern = ".*"
	case 7:
		pattern = ".+"
	default:
		pattern = "(?i:M[0-3].*|POD.*|[0-9]{1,2})"
	}
	return labels.MustNewMatcher(typ, name, pattern)
}
