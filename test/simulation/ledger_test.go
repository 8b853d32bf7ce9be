package simulation

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/common/model"
)

// seriesCount is the number of series in each write. All have the same timestamp.
const seriesCount = 16

// ledger records the writes to one cluster. It is safe for concurrent use.
type ledger struct {
	value float64 // of all samples; it differs between clusters

	mu    sync.Mutex
	sent  []model.Time // in ascending order
	acked []model.Time
}

// send returns the timestamp of a new write.
func (l *ledger) send() model.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := model.Now()
	if n := len(l.sent); n > 0 {
		t = max(t, l.sent[n-1]+1)
	}
	l.sent = append(l.sent, t)
	return t
}

func (l *ledger) acknowledge(t model.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acked = append(l.acked, t)
}

func (l *ledger) acknowledged() []model.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.acked)
}

// check returns an error if a result lacks a required sample, repeats a sample, or has one that was not sent.
func (l *ledger) check(result model.Matrix, required []model.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	found := map[model.Time]int{}
	for _, series := range result {
		for i, s := range series.Values {
			_, sent := slices.BinarySearch(l.sent, s.Timestamp)
			if !sent || float64(s.Value) != l.value || i > 0 && s.Timestamp <= series.Values[i-1].Timestamp {
				return fmt.Errorf("%s has the unexpected sample %s", series.Metric, s)
			}
			found[s.Timestamp]++
		}
	}
	for _, t := range required {
		if found[t] != seriesCount {
			return fmt.Errorf("%d of %d samples of %s, without a warning", found[t], seriesCount,
				t.Time().UTC().Format(time.TimeOnly))
		}
	}
	return nil
}
