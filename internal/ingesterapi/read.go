package ingesterapi

import (
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
)

// ErrUnreachable says that an ingester did not answer: its address refuses connections, the connection broke, the answer ended
// in its middle, or nothing came for too long. Its kind is Unavailable. Whoever asks several may go on without that one
// as far as replication allows. An error without it is the ingester's own answer.
var ErrUnreachable = errors.New("ingester is unreachable")

// PinnedManifest is what a query pinned before it reads recent data: the long-term store answers t < Cut from manifest Version,
// so the ingester owes everything with t ≥ Cut and, at any t, what Version does not list.
type PinnedManifest struct {
	// Version is the pinned manifest version; 0 means that none could be had, and the ingester owes everything.
	Version uint64
	// Cut is in milliseconds since the Unix epoch.
	Cut int64
}

// Held is what an ingester says beside its answer, so that the query knows whether its PinnedManifest still fits.
type Held struct {
	// Floor: the ingester still holds everything that it accepted with t ≥ Floor (milliseconds since the Unix epoch).
	Floor int64
	// DeletedVersion is the highest manifest version that lists a block which the ingester has deleted locally.
	DeletedVersion uint64
	// NewestVersion is the newest manifest version of the tenant that the ingester knows of, 0 when it knows of none.
	NewestVersion uint64
	// RingDigest is that of the ingester's ring (ring.Ring.Digest), 0 when it does not say.
	RingDigest uint64
	// Departures is said by who asks several ingesters: a number that names those that have left for good, as far as it knows.
	// What those held is in the bucket, and a manifest that was looked at before the last of them was known to have left need not
	// list it. It is 0 in what one ingester says.
	Departures uint64
	// Stored says what samples the answer consists of, for each TSDB that takes part in it. It is nil when nobody has counted, as in
	// what an ingester of an earlier version says.
	Stored []Stored
}

// Stored tells whether samples were stored in a TSDB between two answers: those with equal numbers for an interval have the
// same samples there. Before From the TSDB has nothing for the answer.
type Stored struct {
	// Life is random, and another one after each start.
	Life uint64
	// From is the first interval. Counts has a number for each from there on, and begins anew when there are more.
	From   int64
	Counts []uint32
}

// StoredInterval returns the number of the interval in which a time lies, in milliseconds: each is 2^18 ms long, or 4 min 22 s.
// What comes late makes a query look anew at so much.
func StoredInterval(t int64) int64 { return t >> storedBits }

// StoredFrom returns when an interval begins.
func StoredFrom(interval int64) int64 { return interval << storedBits }

const storedBits = 18

// Fits reports whether an answer given with h completes pinned for a query that begins at mint. When it does not, the
// query has to plan again on a fresh manifest with a higher cut.
func (h Held) Fits(pinned PinnedManifest, mint int64) bool {
	if mint >= pinned.Cut {
		return h.Floor <= mint
	}
	return h.Floor <= pinned.Cut && h.DeletedVersion <= pinned.Version
}

// Selection is an ingester's answer to a Select.
//
// One goroutine reads Series and calls Close, which may be called again; the end of the context that the Select was
// given interrupts a reader from elsewhere. Series are valid until Close.
type Selection struct {
	// Held was read when the ingester's querier was open, so it speaks of all that Series gives.
	Held Held
	// Series are in the order of labels, each once. Its chunks are in order of time, do not overlap, and may hold samples
	// outside of the times that were asked for. Err is nil only when everything has come.
	Series storage.ChunkSeriesSet
	Close  func()
}

// UserStats says how much a tenant writes.
type UserStats struct {
	// Series are those in memory.
	Series uint64
	// SamplesPerSecond are those of senders over the last whole minute, ResultsPerSecond those of rules.
	SamplesPerSecond, ResultsPerSecond float64
}

// HeadStats says what a tenant's series in memory consist of. All of it is zero for a tenant without any.
type HeadStats struct {
	Series     uint64
	LabelPairs int
	Chunks     int64
	// MinTime and MaxTime bound the samples in memory, in milliseconds since the Unix epoch.
	MinTime, MaxTime int64

	// The largest of each, in falling order: series by metric name and by "name=value", values by label name, and bytes
	// by label name, which count a label once for each series that has it.
	SeriesByMetric, SeriesByPair, ValuesByLabel, BytesByLabel []Count
}

// Cardinality says how many values the labels of series in memory have.
type Cardinality struct {
	// Series are those that match.
	Series uint64
	// Labels are in the order of their names.
	Labels []LabelCardinality
}

// LabelCardinality describes the values of one label. The lists are in no order, and each has at most
// as many elements as the request allows.
type LabelCardinality struct {
	Name string
	// ValueCount is the number of distinct values.
	ValueCount uint64
	// Hashes are the smallest XXH64 hashes of the values. The querier uses them to count a value once
	// that several ingesters have.
	Hashes []uint64
	// Series is the number of series with the label, and Values are the values with the most series.
	// Both are set only if the request names the label.
	Series uint64
	Values []Count
	// Approximate means that the numbers were estimated from the truncated lists of several ingesters.
	Approximate bool
}

// Count is a number of what Name names.
type Count struct {
	Name  string
	Value uint64
}

// Matcher is a label matcher in a request's JSON. It has bytes in place of strings: a text that is not UTF-8 would be
// another one behind JSON.
type Matcher struct {
	Type  labels.MatchType `json:"type"`
	Name  []byte           `json:"name"`
	Value []byte           `json:"value"`
}

// Matchers returns the messages for ms.
func Matchers(ms []*labels.Matcher) []Matcher {
	out := make([]Matcher, len(ms))
	for i, m := range ms {
		out[i] = Matcher{m.Type, []byte(m.Name), []byte(m.Value)}
	}
	return out
}

// ParseMatchers returns the matchers that Matchers was given. An error is the sender's fault.
func ParseMatchers(ms []Matcher) ([]*labels.Matcher, error) {
	out := make([]*labels.Matcher, len(ms))
	for i, m := range ms {
		if m.Type < labels.MatchEqual || m.Type > labels.MatchNotRegexp {
			return nil, fmt.Errorf("matcher type %d is not known", m.Type)
		}
		var err error
		if out[i], err = labels.NewMatcher(m.Type, string(m.Name), string(m.Value)); err != nil {
			return nil, fmt.Errorf("matcher on %q: %w", m.Name, err)
		}
	}
	return out, nil
}
