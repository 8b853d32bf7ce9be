package distributor

import (
	"context"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// format is a version of the remote-write protocol.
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

// disposition is the way in which one series of a write request is forwarded to the ingester. The
// series is sent with its full labels, is sent with a cached numeric ID in place of the labels, or
// is dropped.
type disposition uint8

const (
	byRef            disposition = iota // pushed with its cached reference
	byRefNewMetadata                    // like byRef, and its changed metadata is pushed too
	byLabels                            // not cached, so pushed with labels
	dropped                             // not pushed, because it was rejected or dropped, or is empty
)

// request holds the state and buffers of one write request. Requests are pooled: newRequest and
// takeBuffers use the pool, and release returns a request to it after the response is written.
type request struct {
	remotewrite.Request // the decoded body; its Batch is pushed to the ingester

	d                *Distributor
	ctx              context.Context //nolint:containedctx // Grant takes no context. It is nil before write.
	format           format
	fromRules        bool // true if the samples are rule results
	tenant           *tenantState
	maxBytes         int // size limit for the decoded body and for the data built from it
	minute           uint32
	maxT             int64  // newest accepted sample timestamp, in milliseconds since the Unix epoch
	minT             int64  // oldest accepted sample timestamp
	timeUnit         string // see Upload.TimeUnit
	hasFutureSamples bool   // true if a sample timestamp was after maxT
	uploadFailed     bool   // the body could not be read from the client
	cache            *cache

	// rules are read once. A cached reference and the labels that are resent for it then name the same series.
	limits     *tenant.Limits
	rules      seriesRules
	relabeling relabelState

	memory     inflight.Account
	compressed []byte // owned by memory
	grants     int    // bytes granted to the decoder
	reusable   bool   // true if release may return the request to the pool

	decodedBytes int // size of the decompressed body, or of its part before an error
	builtBytes   int // bytes of labels and metadata copied from the body
	prefetched   uint64
	cacheHits    int // number of series that are pushed by reference
	// newMetadata is the number of series with the disposition byRefNewMetadata.
	newMetadata int
	filtered    bool // true if filter has run, so series indexes must be mapped through origin

	// bareExemplars is set if a series of the batch has exemplars and no samples.
	bareExemplars        bool
	unconfirmedExemplars int
	badReference         string // see WriteResult.BadReference

	listRejected   bool // see Upload.ListRejected
	rejectedSeries []int32

	sent         Counts
	stored       Counts
	deduplicated Counts // dropped because they come from a standby HA replica
	listed       Counts // dropped by the limit drop_series or metric_relabel_configs

	buffers
}

// buffers holds the slices that are reused from one write request to the next. They may still hold
// old data, so code must truncate a slice before filling it.
type buffers struct {
	// peakBytes is the most memory that was charged to a request that used these buffers. It estimates
	// their capacity.
	peakBytes int64

	body      []byte
	converted []byte // becomes Request.Buf if a converter builds the request from body

	keys           []key
	symbols        []key    // hashes of the symbols, 2.0 only
	metadataHashes []uint32 // hashes of the series' metadata, 2.0 only
	dispositions   []disposition
	uncached       []int32 // indexes of the series that are not in the cache
	displaced      []int32 // sorted indexes of the cached series that have the mark seenDisplaced
	origin         []int32 // index in the body of each series of the batch; only set if filtered
	invalid        []cachedRejection
	labels         []labels.Label
	builder        labels.ScratchBuilder
	ha             haState

	result      ingesterapi.PushResult
	retryBatch  ingesterapi.Batch // the stale series of the batch, with labels
	retryOrigin []int32           // index in Batch of each series of retryBatch
	retryResult ingesterapi.PushResult
	rejected    rejections
}

// cachedRejection is a series of a request whose labels are known to be invalid.
type cachedRejection struct {
	series int32
	tag    uint32 // see entry.tag
}

// maxPooledBytes is the size above which a request is not returned to the pool. This keeps a single
// huge request from holding memory indefinitely.
const maxPooledBytes = 8 << 20

// newRequest returns an empty request for a write from within the process. The caller must call
// release on it.
func (d *Distributor) newRequest(f format) *request {
	r, _ := d.requests.Get().(*request)
	if r == nil {
		r = &request{}
	}
	r.d, r.format = d, f
	r.memory = d.inflight.NewAccount(internalClient)
	r.reusable = true
	return r
}

// canceled returns the error of the request's context.
func (r *request) canceled() error {
	if r.ctx == nil {
		return nil
	}
	return r.ctx.Err()
}

// takeBuffers moves the buffers of a pooled request to r, which must not come from the pool.
func (r *request) takeBuffers() {
	if pooled, ok := r.d.requests.Get().(*request); ok {
		r.Request, r.buffers = pooled.Request, pooled.buffers
	}
	r.reusable = true
}

// release returns r to the pool, and stops counting its memory against the limit for in-flight
// requests. Afterwards, r and its data must not be used. Only label sets and histograms that were
// passed on to a Pusher remain valid.
func (r *request) release() {
	d := r.d
	reusable := r.reusable && r.memory.Bytes() <= maxPooledBytes
	r.peakBytes = max(r.peakBytes, r.memory.Bytes())
	r.memory.Close()
	// Overwrite the buffers in race builds, so that tests detect code that retains a slice of the
	// body.
	if raceEnabled {
		for _, b := range [][]byte{r.body, r.Buf} {
			b = b[:cap(b)]
			for i := range b {
				b[i] = 0xDB
			}
		}
	}

	if !reusable {
		return
	}
	r.Request.Reset(nil, 0, nil)
	clear(r.labels[:cap(r.labels)])
	r.retryBatch.Reset()
	r.builder.Reset()
	r.ha.reset()
	clear(r.rejected)
	r.rejected = r.rejected[:0]
	*r = request{Request: r.Request, buffers: r.buffers}
	d.requests.Put(r)
}
