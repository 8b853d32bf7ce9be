package ingesterapi

import (
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
)

// ErrUnreachable means that an ingester did not deliver a complete response, for example because
// the connection failed or the ingester was unresponsive. It is not used for errors that the
// ingester itself returns. A querier may continue without the ingester if enough replicas remain.
//
// Errors that wrap ErrUnreachable are classified as errkind.Unavailable.
var ErrUnreachable = errors.New("ingester is unreachable")

// PinnedManifest describes how a query is split between the bucket and the ingesters. A query uses one
// fixed version of the tenant's manifest. It reads samples older than the timestamp Cut from these
// blocks. An ingester must return all samples from Cut on, and also older samples that are not in these
// blocks.
type PinnedManifest struct {
	// Version is the manifest version that the query uses. 0 means that no manifest is available,
	// so the ingester must return all samples.
	Version uint64
	// Cut is the boundary between bucket and ingesters, in milliseconds since the Unix epoch.
	Cut int64
	// Deletions is the result of tombstone.Set.Encode for the series deletions in the query's time range. The
	// ingester must omit the deleted samples, because only it knows which samples arrived after a deletion.
	Deletions string `json:"-"`
}

// Coverage describes which samples an ingester still has on its disk. Ingesters delete local blocks
// after uploading them, so each read response includes a Coverage. The querier calls Coverage.Fits
// to check that every sample is available either from the ingester or from the bucket.
type Coverage struct {
	// Floor is the time, in milliseconds since the Unix epoch, from which the ingester still has
	// every sample that it accepted.
	Floor int64
	// DeletedVersion is the highest manifest version that lists a block that the ingester has
	// deleted locally.
	DeletedVersion uint64
	// NewestVersion is the newest manifest version of the tenant that the ingester knows, or 0 if
	// it knows none.
	NewestVersion uint64
	// RecordEpoch is the epoch of the ingester's membership record, and Generation is the
	// record.Disk.Generation of its disk. Both are 0 on a single node.
	RecordEpoch, Generation uint64
	// Departures changes whenever queries begin to rely on the bucket for the samples of a removed or
	// unproven disk. A manifest that was loaded earlier may not list them. The querier sets the field
	// when it combines responses. It is 0 in the response of a single ingester.
	Departures uint64
	// Stored has the commit counts of each TSDB that contributes to the response. It is nil if
	// counts are not available.
	//
	// An empty, non-nil Stored guarantees that the ingester has no samples to return for the time
	// range and the PinnedManifest. If a quorum reports that, the querier sends no Select calls.
	// Stored must therefore have an element whenever the range may include a sample that the pinned
	// blocks lack, such as an old out-of-order sample.
	Stored []CommitCounts
	// Life is the CommitCounts.Life of the tenant's TSDB, or 0 if there is none.
	Life uint64 `json:",omitempty"`
	// Sums covers the requested time range. Only the response of a cluster member to Plan has it, and only if the
	// tenant has a TSDB.
	Sums *SampleSums `json:",omitempty"`
}

// CommitCounts lets a querier detect whether cached query results are still valid. It divides time
// into fixed intervals. For each interval, it counts the commits to an ingester's TSDB that added
// samples with timestamps in that interval. An unchanged count means that no samples were added.
type CommitCounts struct {
	// Life is the TSDB's epoch, a random number that changes at every start.
	Life uint64
	// From is the number of the first interval for which the TSDB returns samples (see
	// StoredInterval). Counts has one element per interval from there on, and wraps around if there
	// are more intervals than elements.
	From   int64
	Counts []uint32
}

// StoredInterval returns the index of the fixed time interval that contains the millisecond
// timestamp t. Each interval is 2^18 ms long, about 4 min 22 s.
//
// Ingesters count writes per interval (see CommitCounts), so that the result cache can detect which
// time ranges have changed. A late sample therefore invalidates its whole interval.
func StoredInterval(t int64) int64 { return t >> storedBits }

// StoredFrom returns the start of the time interval with the given number, in Unix milliseconds.
// Ingesters divide time into fixed-length intervals and count the writes to each, so that queriers
// can detect outdated cached results. StoredInterval converts in the other direction.
func StoredFrom(interval int64) int64 { return interval << storedBits }

const storedBits = 18

// Fits reports whether an ingester still has all the samples that a query needs from it. The
// "pinned" argument describes how the query is split: samples before the time pinned.Cut come from
// blocks in the bucket, and later samples come from ingesters. mint is the start of the query's
// time range.
//
// If Fits returns false, the result could have a gap. The query must then be retried with a newer
// list of blocks and a later split time.
func (h Coverage) Fits(pinned PinnedManifest, mint int64) bool {
	if mint >= pinned.Cut {
		return h.Floor <= mint
	}
	return h.Floor <= pinned.Cut && h.DeletedVersion <= pinned.Version
}

// Selection is the result of a Select call to an ingester.
//
// A single goroutine must read Series and call Close. Close may be called more than once. To
// interrupt the reader from another goroutine, cancel the context that was passed to Select. The
// series are valid until Close.
type Selection struct {
	// Held is the ingester's coverage. It was read after the querier was opened, so it applies to
	// all of Series.
	Held Coverage
	// Series yields each series once, sorted by labels. Chunks are
	// sorted by time, do not overlap, and may contain samples outside the requested range. Err returns
	// nil only if the response is complete.
	Series storage.ChunkSeriesSet
	Close  func()
	// Digest covers the selected chunks. Unless the request omitted the series, Series has at least the
	// samples of these chunks. Digest is nil if it was not requested, or if the ingester cannot provide
	// it. The series are then never omitted.
	Digest *Digest
	// Local is true if the ingester runs in this process.
	Local bool
}

// UserStats holds a tenant's series count and ingestion rates on an ingester.
type UserStats struct {
	// Series is the number of in-memory series.
	Series uint64
	// SamplesPerSecond is the rate of remote-write samples in the last full minute.
	// ResultsPerSecond is the rate of samples written by rules.
	SamplesPerSecond, ResultsPerSecond float64
}

// HeadStats holds statistics about a tenant's in-memory series. All fields are zero if the tenant
// has none.
type HeadStats struct {
	Series     uint64
	LabelPairs int
	Chunks     int64
	// MinTime and MaxTime are the time range of the in-memory samples, in milliseconds since the
	// Unix epoch.
	MinTime, MaxTime int64

	// These lists hold the largest counts in descending order. They count series per metric name,
	// series per "name=value" pair, values per label name, and bytes per label name. The byte count
	// includes a label once for each series that has it.
	SeriesByMetric, SeriesByPair, ValuesByLabel, BytesByLabel []Count
}

// Cardinality describes the label cardinality of a tenant's in-memory series.
type Cardinality struct {
	// Series is the number of series that match the request.
	Series uint64
	// Labels is sorted by label name.
	Labels []LabelCardinality
}

// LabelCardinality holds cardinality statistics for the values of one label. Its slices are
// unsorted, and are truncated to the limit given in the request.
type LabelCardinality struct {
	Name string
	// ValueCount is the number of distinct values.
	ValueCount uint64
	// Hashes are the smallest XXH64 hashes of the values. The querier uses them to avoid counting a
	// value twice if several ingesters have it.
	Hashes []uint64
	// Series is the number of series with the label, and Values are the values with the most series.
	// Both are set only if the request names the label.
	Series uint64
	Values []Count
	// Approximate means that the numbers were estimated from the truncated lists of several ingesters.
	Approximate bool
}

// Count is a named count in a list of statistics, such as the number of series of one metric.
type Count struct {
	Name  string
	Value uint64
}

// Matcher is the JSON form of a label matcher in a read request. Name and Value are byte slices,
// because JSON encoding would alter strings that are not valid UTF-8.
type Matcher struct {
	Type  labels.MatchType `json:"type"`
	Name  []byte           `json:"name"`
	Value []byte           `json:"value"`
}

// Matchers converts label matchers to their JSON form.
func Matchers(ms []*labels.Matcher) []Matcher {
	out := make([]Matcher, len(ms))
	for i, m := range ms {
		out[i] = Matcher{m.Type, []byte(m.Name), []byte(m.Value)}
	}
	return out
}

// ParseMatchers converts label matchers from their RPC representation to Prometheus matchers. An
// error means that the request is invalid.
func ParseMatchers(ms []Matcher) ([]*labels.Matcher, error) {
	out := make([]*labels.Matcher, len(ms))
	for i, m := range ms {
		if m.Type < labels.MatchEqual || m.Type > labels.MatchNotRegexp {
			return nil, fmt.Errorf("unknown matcher type %d", m.Type)
		}
		var err error
		if out[i], err = labels.NewMatcher(m.Type, string(m.Name), string(m.Value)); err != nil {
			return nil, fmt.Errorf("parse matcher on %q: %w", m.Name, err)
		}
	}
	return out, nil
}
