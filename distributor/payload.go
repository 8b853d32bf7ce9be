package distributor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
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

// payload is the first stage of a write, and the input of all later stages. It reads, decompresses and
// decodes what one tenant has sent, and charges the memory of all stages.
type payload struct {
	remotewrite.Request // the decoded body; its Batch is pushed to the ingester

	d         *Distributor
	ctx       context.Context //nolint:containedctx // Grant takes no context. It is nil before write.
	format    format
	fromRules bool // true if the samples are rule results
	tenant    *tenantState
	// limits are read once. A cached reference and the labels that are resent for it then name the same series.
	limits   *tenant.Limits
	maxBytes int // size limit for the decoded body and for the data built from it
	minute   uint32
	// minT and maxT are the oldest and the newest accepted timestamp, in milliseconds since the Unix epoch.
	minT, maxT int64
	timeUnit   string // see Upload.TimeUnit

	memory       inflight.Account
	compressed   []byte // owned by memory
	uploadFailed bool   // the body could not be read from the client
	grants       int    // bytes granted to the decoder
	decodedBytes int    // size of the decompressed body, or of its part before an error
	builtBytes   int    // bytes of labels and metadata copied from the body

	bodyBuffers
}

// bodyBuffers is the part of a payload that is reused from one request to the next, besides the decoded body.
type bodyBuffers struct {
	body      []byte
	converted []byte // becomes Request.Buf if a converter builds the request from body
	// peakBytes is the most memory that was charged to a request that used the buffers of these stages. It
	// estimates their capacity.
	peakBytes int64
}

// canceled returns the error of the request's context.
func (p *payload) canceled() error {
	if p.ctx == nil {
		return nil
	}
	return p.ctx.Err()
}

// maxTime returns the latest accepted sample timestamp, in milliseconds since the Unix epoch.
func (p *payload) maxTime(now time.Time) int64 {
	return now.Add(min(p.limits.CreationGracePeriod, tenant.MaxFutureTolerance)).UnixMilli()
}

func (p *payload) labelLimits() labelLimits {
	l := p.limits
	return labelLimits{l.MaxLabelNamesPerSeries, l.MaxLabelNameLength, l.MaxLabelValueLength, l.MaxLabelBytesPerSeries}
}

// reserve counts n more bytes against the memory limit for in-flight requests. It returns the errors
// of inflight.Account.Charge.
func (p *payload) reserve(n int64) error {
	err := p.memory.Charge(n)
	if errors.Is(err, inflight.ErrOverBudget) {
		p.d.writes.RecordFailure(p.tenant.id, err)
	}
	return err
}

// Grant reserves at least n more bytes of memory for decoding the request, and returns the reserved
// amount. The bytes count against the memory limit for in-flight requests. Grant returns an error
// if decoding needs too much memory. It implements remotewrite.Memory.
//
// Grant also fails if the request is canceled. That stops the decoders of all formats, because they
// charge memory as they proceed.
func (p *payload) Grant(n int) (int, error) {
	if err := p.canceled(); err != nil || n == 0 {
		return 0, err
	}

	const step = 256 << 10
	n = max(n, step)
	p.grants += n
	// The limit protects against a malicious body that expands into a huge number of series, each
	// encoded in only two bytes.
	if limit := 4*p.maxBytes + step; p.grants > limit {
		return 0, p.tooLarge(fmt.Sprintf("decoding needs %d bytes of memory (more than 4 times the limit)", p.grants))
	}
	return n, p.reserve(int64(n))
}

// tooLarge returns the error for a request that exceeds max_request_bytes. The "size" argument
// describes the part of the request that is too large.
func (p *payload) tooLarge(size string) error {
	return errkind.New(errkind.TooLarge, "request too large: %s, limit max_request_bytes is %d; send fewer series "+
		"per request, or %s", size, p.maxBytes, tenant.RaiseHint)
}

// decode decompresses and decodes the body.
func (p *payload) decode() error {
	if err := p.decompress(); err != nil {
		return err
	}

	p.Request.Reset(p.body, len(p.body)+64<<10, p)
	var err error
	if p.format == format2 {
		err = remotewrite.Decode2(&p.Request)
	} else {
		err = remotewrite.Decode1(&p.Request)
	}
	if err != nil {
		return p.decodeError(err)
	}

	if len(p.body) > 0 && len(p.Labels)+len(p.Metadata)+len(p.Symbols) == 0 {
		return errkind.New(errkind.Invalid,
			"request body contains no remote write %s data; check the Content-Type header", p.format)
	}
	return nil
}

// decodeError gives an encoding error the kind errkind.Invalid. A cancellation or an exceeded memory limit
// keeps its kind, so that the client can retry.
func (p *payload) decodeError(err error) error {
	if _, malformed := errors.AsType[*remotewrite.Error](err); !malformed {
		return err
	}
	message := remotewrite.Message1
	if p.format == format2 {
		message = remotewrite.Message2
	}
	return errkind.New(errkind.Invalid, "decode request body as %s: %w", message, err)
}

func (p *payload) text(s remotewrite.Span) string { return string(p.Buf[s.From:s.To]) }

// newestTimestamp returns the newest sample timestamp of the request, or 0 if it has no samples.
func (p *payload) newestTimestamp() (newest int64) {
	for i := range p.Batch.Floats {
		newest = max(newest, p.Batch.Floats[i].T)
	}
	for i := range p.Batch.Histograms {
		newest = max(newest, p.Batch.Histograms[i].T)
	}
	return newest
}
