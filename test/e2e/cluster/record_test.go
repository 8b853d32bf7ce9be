package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestRecord checks that Summary.Gap is the longest interval without a success, including the
// intervals at both ends of the time range. The order in which attempts were added must not matter.
// It also checks filtering by time and by target.
func TestRecord(t *testing.T) {
	at := func(ms int) time.Time { return time.UnixMilli(1_000_000).Add(time.Duration(ms) * time.Millisecond) }
	var r Record
	r.add(Attempt{Begin: at(300), Took: 100 * time.Millisecond, OK: true, Target: "b"})
	r.add(Attempt{Begin: at(0), Took: 10 * time.Millisecond, OK: true, Target: "a"})
	r.add(Attempt{Begin: at(20), Took: 180 * time.Millisecond, Status: 503, Target: "a"})
	r.add(Attempt{Begin: at(900), Took: 200 * time.Millisecond, OK: true, Target: "b"}) // Ends after the time range.

	s := r.Between(at(0), at(1000))
	require.Equal(t, 2, s.OK)
	require.Equal(t, 600*time.Millisecond, s.Gap, "from the last success to the end")
	require.Equal(t, 100*time.Millisecond, s.Slowest)
	require.Len(t, s.Failed, 1)
	require.Contains(t, s.First(), "a after 180ms: 503")

	require.Equal(t, 390*time.Millisecond, r.Between(at(0), at(410)).Gap, "between two successes")
	require.Equal(t, 1, r.ForTarget("a").Between(at(0), at(1000)).OK)
	require.Empty(t, r.ForTarget("b").Between(at(0), at(1000)).Failed)
	require.Equal(t, 3, r.succeeded())
}

// Attempt is the timing and outcome of one request.
type Attempt struct {
	Begin  time.Time
	Took   time.Duration
	Target string
	// OK is true if a write returned 2xx or a query returned the correct result.
	OK bool
	// Status is the HTTP status code, or 0 if there was no response. Text describes the failure.
	Status int
	Text   string
}

// End returns the time at which the attempt finished.
func (a Attempt) End() time.Time { return a.Begin.Add(a.Took) }

// String returns a one-line description of the attempt.
func (a Attempt) String() string {
	return fmt.Sprintf("%s %s after %s: %d %s",
		a.Begin.Format("15:04:05.000"), a.Target, a.Took.Round(time.Millisecond), a.Status, a.Text)
}

// Record is a log of request attempts. It is safe for concurrent use.
type Record struct {
	mu       sync.Mutex
	attempts []Attempt
}

func (r *Record) add(a Attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts = append(r.attempts, a)
}

// Summary describes the request attempts that ended within a time range.
type Summary struct {
	OK     int
	Failed []Attempt
	// Gap is the longest interval in which no attempt succeeded. Slowest is the duration of the
	// slowest successful attempt.
	Gap, Slowest time.Duration
}

// String returns the counts and durations in one line.
func (s Summary) String() string {
	return fmt.Sprintf("%d succeeded, %d failed, largest gap %s, slowest %s",
		s.OK, len(s.Failed), s.Gap.Round(time.Millisecond), s.Slowest.Round(time.Millisecond))
}

// First describes the first three failed attempts, one per line.
func (s Summary) First() string {
	var text strings.Builder
	for _, a := range s.Failed[:min(3, len(s.Failed))] {
		text.WriteString("\n" + a.String())
	}
	return text.String()
}

// Between summarizes the attempts that ended in [from, to]. For the computation of Gap, from and to
// count as successes.
func (r *Record) Between(from, to time.Time) Summary {
	r.mu.Lock()
	attempts := slices.Clone(r.attempts)
	r.mu.Unlock()
	slices.SortFunc(attempts, func(a, b Attempt) int { return a.End().Compare(b.End()) })
	var s Summary
	last := from
	for _, a := range attempts {
		end := a.End()
		if end.Before(from) || end.After(to) {
			continue
		}
		if !a.OK {
			s.Failed = append(s.Failed, a)
			continue
		}
		s.OK++
		s.Slowest = max(s.Slowest, a.Took)
		s.Gap = max(s.Gap, end.Sub(last))
		last = end
	}
	s.Gap = max(s.Gap, to.Sub(last))
	slices.SortStableFunc(s.Failed, func(a, b Attempt) int {
		return cmp.Compare(a.Begin.UnixNano(), b.Begin.UnixNano())
	})
	return s
}

// ForTarget returns a snapshot of the attempts that were sent to one target.
func (r *Record) ForTarget(target string) *Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &Record{
		attempts: slices.DeleteFunc(slices.Clone(r.attempts), func(a Attempt) bool { return a.Target != target }),
	}
}

// Since summarizes the attempts that ended between from and now.
func (r *Record) Since(from time.Time) Summary { return r.Between(from, time.Now()) }

// succeeded returns the number of successful attempts so far.
func (r *Record) succeeded() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := 0
	for _, a := range r.attempts {
		if a.OK {
			n++
		}
	}
	return n
}
