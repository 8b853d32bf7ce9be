package haaudit

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// sampleSize is the number of series in one audit.
	sampleSize = 32
	// standbyBytes is the memory of a Standby and its finding, without names and labels.
	standbyBytes = 6 << 10

	// A series is ready for an audit after minScrapes samples and minAge. The leader has then had two
	// scrape intervals to discover a new target. If a load balancer spreads the samples over many
	// distributors, the series becomes ready after the time tolerance instead.
	minScrapes = 3
	minAge     = 15 * time.Second
	// tolerance is the largest distance between a dropped sample and a stored sample that replaces it.
	// It equals the default lookback delta of PromQL.
	tolerance = 5 * time.Minute
	// reportTime is how long a finding lasts at least if the standby stops writing. It must exceed the pending
	// time of the alert DuramenHAPairLosesSeries.
	reportTime = 10 * time.Minute
)

// series is a dropped series in the sample of a standby.
type series struct {
	key    uint64
	labels labels.Labels
	// first and last are the timestamps of the first and the newest of the dropped samples.
	first, last   int64
	interval      int64 // distance of the last two timestamps; 0 after the first sample
	scrapes       int
	added, seenAt time.Time
}

func (s *series) isReady(now time.Time) bool {
	age := now.Sub(s.added)
	return s.scrapes >= minScrapes && age >= minAge || age >= tolerance
}

// Filter selects the series that a Standby needs.
type Filter struct {
	// The sample consists of the series with the lowest products of key and salt.
	salt, maxRank uint64
	witness       uint64
}

// Selects reports whether the series with the given hash must be passed to Standby.Observe.
func (f Filter) Selects(key uint64) bool { return key*f.salt <= f.maxRank || key == f.witness }

// Standby holds a random sample of the dropped series of one replica. It is safe for concurrent use.
type Standby struct {
	tenant string
	source hapair.Source

	mu     sync.Mutex
	charge memaccount.Charge
	closed bool
	salt   uint64
	sample []series // sorted by rank
	full   bool     // true if the memory account has no room for a larger sample
	// witness is a missing series, or the zero value. It is part of every audit, because the next sample
	// is unlikely to contain the series again.
	witness series
	// droppedAt is the time of the last dropped request. A new sample starts at resumeAt.
	droppedAt, resumeAt time.Time
	finding             *hapair.Loss
	foundAt             time.Time // when the finding began, or when the standby resumed after a pause
	loggedAt            time.Time
}

func newSalt() uint64 { return rand.Uint64() | 1 }

// Filter returns the current filter. It becomes narrower with each call of Add.
func (s *Standby) Filter(now time.Time) Filter {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finding != nil && now.Sub(s.droppedAt) > tolerance {
		s.foundAt = now
	}
	s.droppedAt = now
	f := Filter{salt: s.salt, witness: s.witness.key}
	switch {
	case s.closed || now.Before(s.resumeAt):
	case len(s.sample) < sampleSize && !s.full:
		f.maxRank = math.MaxUint64
	case len(s.sample) > 0:
		f.maxRank = s.sample[len(s.sample)-1].key * s.salt
	}
	return f
}

// Observe records a dropped sample with the timestamp t. If it returns false, the series is new, and the
// caller must call Add.
func (s *Standby) Observe(key uint64, t int64, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := &s.witness
	if key != e.key {
		i, known := s.search(key)
		if !known {
			return false
		}
		e = &s.sample[i]
	}
	if t > e.last { // A retry is not another scrape.
		e.interval, e.last, e.seenAt = t-e.last, t, now
		e.scrapes++
	}
	return true
}

// Add adds a series to the sample. The labels must not include the replica label.
func (s *Standby) Add(key uint64, lset labels.Labels, t int64, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, known := s.search(key)
	if known || s.closed || now.Before(s.resumeAt) {
		return
	}
	if s.charge.Grow(int64(lset.ByteSize())) != nil { // The account logs and reports the rejection.
		if s.full = len(s.sample) > 0; !s.full {
			s.resumeAt = now.Add(auditPause)
		}
		return
	}

	e := series{key: key, labels: lset, first: t, last: t, scrapes: 1, added: now, seenAt: now}
	s.sample = slices.Insert(slices.Grow(s.sample, sampleSize+1-len(s.sample)), i, e)
	if len(s.sample) > sampleSize {
		s.sample = slices.Delete(s.sample, sampleSize, len(s.sample))
		s.charge.Force(s.bytes())
	}
}

// search returns the position of a series in the sample. The caller must hold s.mu.
func (s *Standby) search(key uint64) (int, bool) {
	return slices.BinarySearchFunc(s.sample, key*s.salt, func(e series, rank uint64) int {
		return cmp.Compare(e.key*s.salt, rank)
	})
}

// bytes returns the memory of s. The caller must hold s.mu.
func (s *Standby) bytes() int64 {
	n := s.witness.labels.ByteSize()
	for i := range s.sample {
		n += s.sample[i].labels.ByteSize()
	}
	return int64(n) + int64(standbyBytes+len(s.source.Cluster)+len(s.source.Replica))
}

// state reports whether more than half of the sample is ready, when the sample began, and whether the
// replica has stopped being a standby.
func (s *Standby) state(now time.Time) (due bool, began time.Time, idle bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ready := 0
	for i := range s.sample {
		if s.sample[i].isReady(now) {
			ready++
		}
	}
	onlyWitness := len(s.sample) == 0 && s.witness.key != 0 && now.Sub(s.resumeAt) >= tolerance &&
		!s.droppedAt.Before(s.resumeAt) // Without new requests, an audit has no evidence that the loss has ended.
	idle = now.Sub(s.droppedAt) >= idleTime && now.Sub(s.foundAt) >= reportTime
	return 2*ready > len(s.sample) || onlyWitness, s.resumeAt, idle
}

// take ends the sample, and returns its ready series and the witness.
func (s *Standby) take(now time.Time) (ready []series, witness series) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ready = slices.DeleteFunc(s.sample, func(e series) bool { return !e.isReady(now) })
	s.sample, s.full = nil, false
	s.salt = newSalt()
	s.resumeAt = now.Add(auditPause)
	if now.Sub(s.witness.seenAt) >= idleTime {
		s.witness = series{}
	}
	s.charge.Force(s.bytes())
	return ready, s.witness
}

// record stores the result of an audit, and reports whether the finding must be logged.
func (s *Standby) record(finding *hapair.Loss, witness series, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finding == nil && finding != nil {
		s.foundAt = now
	}
	s.finding = finding
	if witness.key != s.witness.key {
		s.witness = witness
		s.charge.Force(s.bytes())
	}
	if finding == nil || now.Sub(s.loggedAt) < logInterval {
		return false
	}
	s.loggedAt = now
	return true
}

// loss returns the finding of the last audit, or nil if there is none or the loss has ended.
func (s *Standby) loss(now time.Time) *hapair.Loss {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.droppedAt) > tolerance+auditPause && now.Sub(s.foundAt) >= reportTime {
		return nil
	}
	return s.finding
}

func (s *Standby) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	s.charge.Release()
}
