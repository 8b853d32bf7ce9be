package simulation

import (
	"errors"
	"fmt"
	"sync"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/test/ledger"
)

// seriesCount is the number of series in each write. All have the same timestamp.
const seriesCount = 16

// writeLog records the writes to one cluster by their timestamps. It is safe for concurrent use.
type writeLog struct {
	ledger.Ledger[model.Time]

	value float64 // of all samples; it differs between clusters

	mu   sync.Mutex
	last model.Time
}

// send returns the timestamp of a new write.
func (l *writeLog) send() model.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = max(model.Now(), l.last+1)
	l.Send(l.last)
	return l.last
}

// check compares each series of a result with the ledger.
func (l *writeLog) check(result model.Matrix, required []model.Time) error {
	if len(required) > 0 && len(result) != seriesCount {
		return fmt.Errorf("%d of %d series, without a warning", len(result), seriesCount)
	}
	for _, series := range result {
		var times []model.Time
		for i, s := range series.Values {
			if float64(s.Value) != l.value || i > 0 && s.Timestamp < times[i-1] {
				return fmt.Errorf("%s has the unexpected sample %s", series.Metric, s)
			}
			times = append(times, s.Timestamp)
		}
		if err := l.Check(times, required); errors.Is(err, ledger.ErrMissing) {
			return fmt.Errorf("%s: %w, without a warning", series.Metric, err)
		} else if err != nil {
			return fmt.Errorf("%s: %w", series.Metric, err)
		}
	}
	return nil
}
