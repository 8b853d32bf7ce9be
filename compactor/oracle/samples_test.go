package oracle

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/test/blockgen"
)

// everything is a matcher that matches all series.
var everything = labels.MustNewMatcher(labels.MatchRegexp, "no label has this name", ".*")

// value returns an exact string form of the current sample's start timestamp and value. It omits the
// parts that merging chunks may change: the counter reset hint and the layout of empty buckets.
func value(it chunkenc.Iterator, typ chunkenc.ValueType) string {
	start := strconv.FormatInt(it.AtST(), 10) + " "
	switch typ {
	case chunkenc.ValHistogram:
		_, h := it.AtHistogram(nil)
		return start + "h " + distribution(h.ToFloat(nil))
	case chunkenc.ValFloatHistogram:
		_, h := it.AtFloatHistogram(nil)
		return start + "fh " + distribution(h.Copy())
	default:
		_, v := it.At()
		return start + strconv.FormatUint(math.Float64bits(v), 16)
	}
}

func distribution(h *histogram.FloatHistogram) string {
	if math.IsNaN(h.Sum) { // A stale marker has no other data.
		return strconv.FormatUint(math.Float64bits(h.Sum), 16)
	}
	h.Compact(0)
	b := []byte(strconv.FormatBool(h.CounterResetHint == histogram.GaugeType))
	b = strconv.AppendInt(append(b, ' '), int64(h.Schema), 10)
	for _, spans := range [][]histogram.Span{h.PositiveSpans, h.NegativeSpans} {
		b = append(b, '|')
		for _, s := range spans {
			b = strconv.AppendUint(append(strconv.AppendInt(b, int64(s.Offset), 10), '+'), uint64(s.Length), 10)
		}
	}
	for _, floats := range [][]float64{
		{h.Sum, h.Count, h.ZeroCount, h.ZeroThreshold}, h.PositiveBuckets, h.NegativeBuckets, h.CustomValues,
	} {
		b = append(b, '|')
		for _, v := range floats {
			b = append(strconv.AppendUint(b, math.Float64bits(v), 16), ' ')
		}
	}
	return string(b)
}

// ledger records the uploaded samples by series and timestamp. It holds several values for a
// timestamp only if blocks conflict.
type ledger map[string]map[int64][]string

// add records the series of a block.
func (l ledger) add(block []blockgen.Series) error {
	var it chunkenc.Iterator
	for _, s := range block {
		name := s.Labels.String()
		if l[name] == nil {
			l[name] = map[int64][]string{}
		}
		for _, c := range s.Chunks {
			ch, err := chunkenc.FromData(c.Encoding, c.Data)
			if err != nil {
				return err
			}
			it = ch.Iterator(it)
			for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
				if v := value(it, typ); !slices.Contains(l[name][it.AtT()], v) {
					l[name][it.AtT()] = append(l[name][it.AtT()], v)
				}
			}
			if err := it.Err(); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare reads all series of q and returns an error unless q has each sample of the ledger exactly
// once and no other sample.
func (l ledger) compare(t testing.TB, q storage.Querier) error { return l.compareTo(t, q, false) }

// compareTo is like compare. If hides is set, it ignores series without samples that are not in the
// ledger, because deletions hide all their samples.
func (l ledger) compareTo(t testing.TB, q storage.Querier, hides bool) error {
	set := q.Select(t.Context(), true, nil, everything)
	seen := 0
	before := labels.EmptyLabels()
	var it chunkenc.Iterator
	for set.Next() {
		s := set.At()
		if seen++; !before.IsEmpty() && labels.Compare(before, s.Labels()) >= 0 {
			return fmt.Errorf("series %s is out of order after %s", s.Labels(), before)
		}
		before = s.Labels().Copy()
		want := l[before.String()]
		if want == nil && hides && s.Iterator(nil).Next() == chunkenc.ValNone {
			seen--
			continue
		}
		if want == nil {
			return fmt.Errorf("series %s was never uploaded", before)
		}
		it = s.Iterator(it)
		n, last := 0, int64(math.MinInt64)
		for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
			at := it.AtT()
			if n++; n > 1 && at <= last {
				return fmt.Errorf("series %s: sample at %d is out of order after %d", before, at, last)
			}
			last = at
			if v := value(it, typ); !slices.Contains(want[at], v) {
				return fmt.Errorf("series %s at %d: got %s, want one of %q", before, at, v, want[at])
			}
		}
		if err := it.Err(); err != nil {
			return err
		}
		if n != len(want) {
			return fmt.Errorf("series %s: %d of %d samples", before, n, len(want))
		}
	}
	if err := set.Err(); err != nil {
		return err
	}
	if seen != len(l) {
		return fmt.Errorf("%d of %d series", seen, len(l))
	}
	return nil
}
