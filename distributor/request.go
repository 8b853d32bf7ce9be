package distributor

import (
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// format is a version of remote write.
type format uint8

const (
	format1 format = iota + 1
	format2
)

func (f format) String() string {
	if f == format2 {
		return "2.0"
	}
	return "1.0"
}

// fate is what happens to a series of a request.
type fate uint8

const (
	byRef            fate = iota // goes on by its cached reference
	byRefNewMetadata             // and its metadata is new to the ingester
	byLabels                     // goes on with labels, which were built
	gone                         // refused, and counted
)

// request is one remote write on its way, with all memory that it needs. It is taken from a pool and given back by
// serve, once the answer is written.
type request struct {
	remotewrite.Request // the decoded body; Batch is what goes to the ingester

	d             *Distributor
	format        format
	ofRules       bool // it has results of rules
	tenant        *tenantState
	limit         int // of the decoded body and of each thing made of it, in bytes
	minute        uint32
	maxT          int64 // of samples, in milliseconds since the Unix epoch
	lastTimestamp int64 // time of the last float that was sent, 0 for none
	ahead         bool  // a sample was beyond maxT
	uploadFailed  bool  // the body could not be read from the client
	cache         *cache
	reserved      int64 // bytes reserved
	grants        int   // bytes granted to the decoder

	built      int // bytes of labels built
	prefetched uint64
	known      int // series that go on by reference
	// newMetadata is how many of them are byRefNewMetadata.
	newMetadata int
	filtered    bool // something may have been taken out of the batch

	// bareExemplars is set if a series of the batch has exemplars and no samples.
	bareExemplars        bool
	unconfirmedExemplars int

	sent   Counts
	stored Counts

	memory
}

// memory is what the next request uses again. Slices are emptied where they are filled.
type memory struct {
	compressed []byte
	body       []byte

	keys           []key
	symbols        []key    // hashes of the symbols, 2.0 only
	metadataHashes []uint32 // hashes of the series' metadata, 2.0 only
	fates          []fate
	uncached       []int32 // series that are not in the cache
	origin         []int32 // which series of the body a series of the batch was; only when filtered
	labels         []labels.Label
	builder        labels.ScratchBuilder

	result      ingesterapi.PushResult
	retryBatch  ingesterapi.Batch // the stale series of the batch, with labels
	retryOrigin []int32           // which series of the batch each of them was
	retryResult ingesterapi.PushResult
	refused     refusals
}

// maxPooledBytes is above which a request's memory is left to the garbage collector: one huge request must not stay in the pool.
const maxPooledBytes = 8 << 20

// newRequest returns an empty request; done must be called on it.
func (d *Distributor) newRequest(f format) *request {
	r, _ := d.requests.Get().(*request)
	if r == nil {
		r = &request{}
	}
	r.d, r.format = d, f
	return r
}

// done gives back what r has reserved, and r itself. Nothing of it may be used any more, except label sets and histograms that a
// Pusher kept.
func (r *request) done() {
	d := r.d
	d.inflight.Add(-r.reserved)
	if raceEnabled { // whoever kept a view of the body reads junk, in all tests with the race detector
		for _, b := range [][]byte{r.compressed, r.body, r.Buf} {
			b = b[:cap(b)]
			for i := range b {
				b[i] = 0xDB
			}
		}
	}
	if r.reserved > maxPooledBytes {
		return
	}
	r.Request.Reset(nil, 0, nil)
	clear(r.labels[:cap(r.labels)])
	r.retryBatch.Reset()
	r.builder.Reset()
	clear(r.refused)
	r.refused = r.refused[:0]
	*r = request{Request: r.Request, memory: r.memory}
	d.requests.Put(r)
}
