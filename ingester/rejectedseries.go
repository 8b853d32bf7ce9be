package ingester

import (
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// rejectedPeriod is the minimum time for which a rejected series is remembered. It covers the age of the
	// oldest series in an audit of an HA standby.
	rejectedPeriod = 30 * time.Minute
	// rejectedWords is the size of a filter. With 3,000 rejected series, 5% of the other series match too.
	rejectedWords = 1 << 10
)

// rejectedSeries is a Bloom filter of the new series that a tenant has sent recently, but that were rejected.
// The zero value is empty and allocates nothing. It is safe for concurrent use.
type rejectedSeries struct {
	mu                sync.Mutex
	current, previous *[rejectedWords]uint64
	since             time.Time // start of the period of current
}

// add records the rejected series of a push that have labels, which series in the head usually lack.
func (s *rejectedSeries) add(b *ingesterapi.Batch, rejections []ingesterapi.Rejection, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rotate(now)
	for i := range rejections {
		if lset := b.Series[rejections[i].Series].Labels; !lset.IsEmpty() {
			if s.current == nil {
				s.current = new([rejectedWords]uint64)
			}
			word, bit := rejectedBit(lset)
			s.current[word] |= bit
		}
	}
}

// mayHave reports whether the series was rejected recently. It can also be true for other series.
func (s *rejectedSeries) mayHave(lset labels.Labels, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rotate(now)
	word, bit := rejectedBit(lset)
	return s.current != nil && s.current[word]&bit != 0 || s.previous != nil && s.previous[word]&bit != 0
}

func (s *rejectedSeries) rotate(now time.Time) {
	switch age := now.Sub(s.since).Abs(); {
	case age >= 2*rejectedPeriod:
		s.current, s.previous, s.since = nil, nil, now
	case age >= rejectedPeriod:
		s.current, s.previous, s.since = nil, s.current, now
	}
}

func rejectedBit(lset labels.Labels) (word, bit uint64) {
	hash := lset.Hash()
	return hash / 64 % rejectedWords, 1 << (hash % 64)
}
