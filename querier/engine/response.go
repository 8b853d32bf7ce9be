package engine

import (
	"context"
	"math"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
)

const (
	// responseCopies is the number of copies of a response that exist while it is encoded.
	responseCopies = 2
	// escapeBytes is the length of the longest JSON escape sequence for one byte.
	escapeBytes = 6
)

// needsCare marks the bytes that an encoder of JSON may escape.
//
//nolint:gochecknoglobals // It is a constant table.
var needsCare = func() (marks [256]uint8) {
	for b := range marks {
		if b < ' ' || b >= utf8.RuneSelf || strings.ContainsRune(`"\<>&`, rune(b)) {
			marks[b] = 1
		}
	}
	return marks
}()

// IsPlainText reports whether s is ASCII text that every encoder of JSON leaves unchanged.
func IsPlainText(s string) bool {
	var marks uint8
	for ; len(s) >= 4; s = s[4:] {
		marks |= needsCare[s[0]] | needsCare[s[1]] | needsCare[s[2]] | needsCare[s[3]]
	}
	for i := range len(s) {
		marks |= needsCare[s[i]]
	}
	return marks == 0
}

// TextBytes returns an upper bound on the memory that encoding s in a response needs.
func TextBytes(s string) int64 {
	n := len(s)
	if IsPlainText(s) {
		return responseCopies * int64(n)
	}
	for _, r := range s {
		switch {
		case r == '"', r == '\\':
			n++
		case r < ' ', r == '<', r == '>', r == '&', r == '\u2028', r == '\u2029', r == utf8.RuneError:
			n += escapeBytes - 1
		}
	}
	return responseCopies * int64(n)
}

// LabelBytes is like TextBytes, for a label set.
func LabelBytes(lset labels.Labels) (n int64) {
	const punctuation = responseCopies * int64(len(`"":"",`))
	lset.Range(func(l labels.Label) { n += punctuation + TextBytes(l.Name) + TextBytes(l.Value) })
	return n
}

// HistogramBytes is like TextBytes, for the buckets of a native histogram. h may be nil.
func HistogramBytes(h *histogram.FloatHistogram) int64 {
	if h == nil {
		return 0
	}
	return bucketBytes * int64(len(h.PositiveBuckets)+len(h.NegativeBuckets))
}

// CheckMemory returns an error if the query may not hold that many bytes. If the callback of Retry returns
// this error, the query runs again in a large slot.
func (q *Query) CheckMemory(bytes int64) error { return checkMemory(bytes, q.slot.memoryLimit()) }

// Hold calls read, which returns the memory that its result and the response need. If that exceeds the limit
// of the query, Hold discards the result, waits for a large slot and calls read again. It returns an
// errkind.Unprocessable error if the result does not fit into that slot either.
func Hold[T any](ctx context.Context, q *Query, read func() (_ T, bytes int64, _ error)) (held T, _ error) {
	err := q.Retry(ctx, math.MaxInt64, nil, func() error {
		result, bytes, err := read()
		if err == nil {
			err = q.CheckMemory(bytes)
		}
		if err == nil {
			held = result
		}
		return err
	})
	return held, err
}

// checkMemory returns a memoryLimitError if needs exceeds limit. A limit of 0 means no limit.
func checkMemory(needs, limit int64) error {
	if limit > 0 && needs > limit {
		return memoryLimitError{needs: needs, limit: limit}
	}
	return nil
}

// checkResponseSize returns a memoryLimitError if encoding the labels and native histograms in result
// needs more than limit bytes. The limit on samples covers the floats.
func checkResponseSize(result parser.Value, limit int64) error {
	// Most results fit even if every byte is escaped, which saves reading their labels.
	allEscaped := func(lset labels.Labels) int64 { return responseCopies * escapeBytes * int64(lset.ByteSize()) }
	if checkMemory(responseBytes(result, allEscaped), limit) == nil {
		return nil
	}
	return checkMemory(responseBytes(result, LabelBytes), limit)
}

func responseBytes(result parser.Value, labelBytes func(labels.Labels) int64) (n int64) {
	switch v := result.(type) {
	case promql.Vector:
		for i := range v {
			n += labelBytes(v[i].Metric) + HistogramBytes(v[i].H)
		}
	case promql.Matrix:
		for _, s := range v {
			n += labelBytes(s.Metric)
			for _, p := range s.Histograms {
				n += HistogramBytes(p.H)
			}
		}
	}
	return n
}
