package distributor

import (
	"bytes"
	"net/http"
	"strings"
	"time"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// ByteOrderMark starts the UTF-8 files of some Windows tools. Text formats must skip it.
const ByteOrderMark = "\uFEFF"

// Upload describes the body of a write request in a protocol other than remote write.
type Upload struct {
	// Format is the value of the label "format" in the request metrics.
	Format string
	// TimeUnit completes the advice "send timestamps in". If it is set, timestamps that appear to have
	// another unit are rejected with that advice.
	TimeUnit string
	// ListRejected requests WriteResult.RejectedSeries.
	ListRejected bool
	// KeepLabel is a label that relabeling cannot change or remove. All callers that set it must use one name.
	KeepLabel string
	// Memory may be nil. It is the caller's own account for the request, which counts toward the size of the request.
	Memory *inflight.Account
	// Unframe extracts the message from the body, and returns its content encoding. If Unframe is nil,
	// the body is the message, and the Content-Encoding header applies.
	Unframe func(body []byte) (message []byte, encoding string, err error)
	// Convert adds the contents of the message to an empty request. It must call Request.Charge for
	// the memory that it allocates itself. If it returns an error, nothing is stored. The error must
	// be of kind errkind.Invalid if the message is malformed.
	Convert func(Input, *remotewrite.Request) error
}

// Input is the argument of Upload.Convert.
type Input struct {
	// Body is the decompressed message. It is valid until Convert returns.
	Body   []byte
	Tenant string
	// Now is the time at which the body was complete.
	Now time.Time
	// MaxTime is the latest timestamp that the distributor accepts, in milliseconds since the Unix epoch.
	MaxTime int64
	// Cache holds the earlier conversions of the tenant. The limits can change during a request, so the keys must
	// include the limits that the converter uses.
	Cache conversioncache.Handle

	labeler *labeler // nil if no limits apply
}

// WriteHTTP reads, decompresses and converts the body of req, and stores the result like Write. The
// memory is charged to the client. The request context must carry the tenant ID. The caller must
// send the response, for example with RespondError.
func (d *Distributor) WriteHTTP(w http.ResponseWriter, req *http.Request, u Upload) (WriteResult, error) {
	result, err := d.writeBody(w, req, format1, u, func(r *request) error {
		if err := rejectRemoteWrite(req.Header); err != nil {
			return err
		}
		encoding := req.Header.Get("Content-Encoding")
		if u.Unframe != nil {
			var err error
			if r.compressed, encoding, err = u.Unframe(r.compressed); err != nil {
				return err
			}
		}
		body, err := r.decodeContent(strings.ToLower(encoding))
		if errkind.Of(err) == errkind.UnsupportedMedia {
			w.Header().Set("Accept-Encoding", "gzip, zstd, snappy")
		}
		if err != nil {
			return err
		}

		now := d.now()
		r.timeUnit = u.TimeUnit
		r.tally.listRejected = u.ListRejected
		r.labeler.relabeling.keepLabel = u.KeepLabel
		r.Request.Reset(r.converted[:0], 0, r)
		in := Input{
			Body: body, Tenant: r.tenant.id, Now: now, MaxTime: r.maxTime(now), labeler: &r.labeler,
			Cache: r.tenant.cache(r.limits.Epoch).conversions.Open(d.budget, r.tenant.bytes, r.minute),
		}
		err = u.Convert(in, &r.Request)
		r.converted = r.Buf
		return err
	})
	d.logError(req.Context(), u.Format, err)
	return result, err
}

// CheckNewlines returns an errkind.Invalid error for a text body that has lost its newlines and is now one
// comment. Such a body would be accepted without any sample.
func CheckNewlines(body []byte) error {
	if !bytes.HasPrefix(body, []byte("#")) || bytes.Contains(body, []byte("\n")) || string(body) == "# EOF" {
		return nil
	}
	return errkind.New(errkind.Invalid,
		"request body is one comment without a newline; with curl, use --data-binary instead of -d")
}
