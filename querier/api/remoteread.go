package api

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"strconv"
	"sync"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/storage/remote"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

const (
	// maxReadRequestBytes limits the uncompressed size of a remote read request. A normal request from
	// Prometheus has only a few hundred bytes.
	maxReadRequestBytes = 1 << 20
	// readRequestCost is the memory that decoding can take for each byte of a malicious request.
	readRequestCost = 50
	// streamBufferBytes saves a system call for each frame of a streamed response.
	streamBufferBytes = 32 << 10
)

// remoteRead handles the Prometheus remote read protocol.
//
// It does not use the Prometheus handler, for two reasons. That handler appends the text of a late
// error to the streamed frames, which a client can mistake for the end of a complete response. It
// also returns status 500 for all errors.
func (a *API) remoteRead(w http.ResponseWriter, r *http.Request) {
	out := &readResponse{w: w}
	defer out.markTruncated() // This also runs after a panic.
	err := a.serveRead(out, r)
	if err == nil {
		out.complete = true
		return
	}

	kind := a.countError(w.Header(), err)
	if out.sent == 0 {
		out.complete = true
		http.Error(w, err.Error(), kind.HTTPStatus())
		return
	}
	// The client sees only a truncated response, so log the reason.
	scope, _ := tenant.ScopeFromContext(r.Context())
	a.log.Warn("remote read failed after part of the response was sent", "tenant", scope.Name(),
		"kind", kind.String(), "err", err)
	panic(http.ErrAbortHandler)
}

// serveRead handles a remote read request. It decodes the request, waits for a concurrency slot,
// and writes the response to out.
func (a *API) serveRead(out *readResponse, r *http.Request) error {
	ctx := r.Context()
	scope, err := tenant.ScopeFromContext(ctx)
	if err != nil {
		return err
	}
	accounts := a.engine.Resources().Accounts
	decoded := accounts.NewCharge(queueOf(r, scope), memaccount.QueryBuffers)
	defer decoded.Release()

	req, err := decodeReadRequest(r.Body, &decoded)
	if errors.Is(err, memaccount.ErrExhausted) {
		return err
	}
	if err != nil {
		return errkind.Wrap(errkind.Invalid, err)
	}
	responseType, err := remote.NegotiateResponseType(req.AcceptedResponseTypes)
	if err != nil {
		return errkind.Wrap(errkind.Invalid, err)
	}

	mint, description := int64(math.MaxInt64), a.describeRequest(r, scope.Name(), "read")
	for _, query := range req.Queries {
		mint = min(mint, query.StartTimestampMs)
	}
	description.Start, description.Query = mint, formatSelectors(req.Queries)
	ctx, end := a.engine.Activity().Begin(ctx, description)
	defer end()
	out.w = timedWriter{out.w, readcost.Of(ctx)}

	release, err := a.engine.AdmitRemoteRead(ctx, queueOf(r, scope), mint)
	if err != nil {
		return err
	}
	defer release()
	regexBytes, err := engine.CheckReadRegexes(req.Queries)
	if err == nil {
		err = decoded.ResizeOrReject(decoded.Bytes() + regexBytes)
	}
	if err != nil {
		return err
	}
	for i := range req.Queries {
		if err := a.checkBlocked(scope.LimitedBy(), formatSelectors(req.Queries[i:i+1])); err != nil {
			return err
		}
	}

	state := a.engine.NewQuery(engine.Options{Source: usageSource(r)})
	streamed := responseType == prompb.ReadRequest_STREAMED_XOR_CHUNKS
	if !streamed || scope.Several() {
		// A non-streamed response is built in memory, and the series of several tenants are sorted in
		// memory. Both also need a query slot and its memory limit.
		if err := state.Admit(ctx, queueOf(r, scope)); err != nil {
			return err
		}
		defer state.Release()
	}

	if streamed {
		out.frames = accounts.NewCharge(queueOf(r, scope), memaccount.QueryBuffers)
		defer out.frames.Release()
		return a.streamChunks(ctx, state, out, req.Queries)
	}
	return state.Retry(ctx, mint, func() bool { return out.sent == 0 }, func() error {
		return a.sendSamples(ctx, state, out, req.Queries)
	})
}

// decodeReadRequest reads a snappy-compressed remote read request, and charges its decoded form.
func decodeReadRequest(body io.Reader, charge *memaccount.Charge) (*prompb.ReadRequest, error) {
	maxCompressed := snappy.MaxEncodedLen(maxReadRequestBytes)
	compressed, err := io.ReadAll(io.LimitReader(body, int64(maxCompressed)+1))
	if err != nil {
		return nil, fmt.Errorf("read request body: %w", err)
	}
	size, err := snappy.DecodedLen(compressed)
	if err != nil {
		return nil, err
	}
	if size > maxReadRequestBytes || len(compressed) > maxCompressed {
		return nil, fmt.Errorf("the remote read request exceeds the limit of %d bytes", maxReadRequestBytes)
	}

	if err := charge.ResizeOrReject(readRequestCost * int64(size)); err != nil {
		return nil, err
	}
	raw, err := snappy.Decode(nil, compressed)
	if err != nil {
		return nil, err
	}
	req := &prompb.ReadRequest{}
	if err := req.Unmarshal(raw); err != nil {
		return nil, err
	}
	return req, nil
}

// readSelection is the time range and the matchers of one query in a remote read request.
type readSelection struct {
	mint, maxt int64
	hints      *storage.SelectHints
	matchers   []*labels.Matcher
}

// parseSelection extracts the matchers, time range and hints from a remote read query. As in
// Prometheus, the hints can narrow the time range but not widen it. A hinted range whose start and
// end are both 0 is ignored.
func parseSelection(query *prompb.Query) (readSelection, error) {
	matchers, err := remote.FromLabelMatchers(query.Matchers)
	if err != nil {
		return readSelection{}, errkind.Wrap(errkind.Invalid, err)
	}
	s := readSelection{mint: query.StartTimestampMs, maxt: query.EndTimestampMs, matchers: matchers}
	if h := query.Hints; h != nil {
		if h.StartMs != 0 || h.EndMs != 0 {
			s.mint, s.maxt = max(s.mint, h.StartMs), min(s.maxt, h.EndMs)
		}
		s.hints = &storage.SelectHints{
			Start: s.mint, End: s.maxt, Step: h.StepMs, Range: h.RangeMs, Func: h.Func, Grouping: h.Grouping, By: h.By,
		}
	}
	return s, nil
}

// streamChunks streams the series of all queries as frames while it reads them. The series of each
// query are sorted by labels.
func (a *API) streamChunks(ctx context.Context, state *engine.Query, out *readResponse, queries []*prompb.Query) error {
	out.w.Header().Set("Content-Type", "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse")
	out.buffer = bufio.NewWriterSize(out.w, streamBufferBytes)
	frames, pool := &chargedFrames{frames: remote.NewChunkedWriter(out, out), charge: &out.frames}, &sync.Pool{}
	for i, query := range queries {
		// Each query restarts alone, because the frames of the earlier queries must not be sent again.
		sent := out.sent
		err := state.Retry(ctx, query.StartTimestampMs, func() bool { return out.sent == sent }, func() error {
			return a.streamQuery(ctx, state, frames, int64(i), query, pool)
		})
		if err != nil {
			return err
		}
	}
	return out.flush()
}

// streamQuery streams the result of one query of a remote read request. The index argument is the
// position of that query in the request.
func (a *API) streamQuery(
	ctx context.Context, state *engine.Query, frames *chargedFrames, index int64, query *prompb.Query,
	pool *sync.Pool,
) error {
	s, err := parseSelection(query)
	if err != nil || s.mint > s.maxt {
		return err
	}
	state.RecordSelector(ctx, s.matchers)
	querier, err := state.ChunkQuerier(s.mint, s.maxt)
	if err != nil {
		return err
	}
	defer a.closeQuerier(ctx, querier)
	set := frames.watch(querier.Select(ctx, true, s.hints, s.matchers...))
	warnings, err := remote.StreamChunkedReadResponses(frames, index, set, nil, a.opts.RemoteReadMaxBytesInFrame, pool)
	a.logWarnings(ctx, "read", warnings)
	return err
}

// readResponse writes the body of a remote read response. It ensures that a client can detect a
// truncated response, because the streamed format does not announce the number of frames.
type readResponse struct {
	w        http.ResponseWriter
	buffer   *bufio.Writer     // in front of w; nil unless the response is streamed
	sent     int64             // bytes of the body written so far
	complete bool              // true if the body is complete, or the status code reports an error
	frames   memaccount.Charge // the largest frame so far, whose buffer is reused
}

// Write implements io.Writer.
func (r *readResponse) Write(p []byte) (int, error) {
	var w io.Writer = r.w
	if r.buffer != nil {
		w = r.buffer
	}
	n, err := w.Write(p)
	r.sent += int64(n)
	return n, wrapWriteError(err)
}

// sendWhole sends a complete body with a Content-Length header, so that the client can detect
// truncation.
func (r *readResponse) sendWhole(contentType, encoding string, body []byte) error {
	header := r.w.Header()
	header.Set("Content-Type", contentType)
	header.Set("Content-Encoding", encoding)
	header.Set("Content-Length", strconv.Itoa(len(body)))
	_, err := r.Write(body)
	return err
}

// Flush implements http.Flusher for the frame writer of Prometheus, which cannot handle an error.
func (r *readResponse) Flush() { _ = r.flush() }

// flush sends the buffered frames. It also sends the headers of an empty response.
func (r *readResponse) flush() error {
	if err := r.buffer.Flush(); err != nil {
		return wrapWriteError(err)
	}
	err := http.NewResponseController(r.w).Flush()
	if errors.Is(err, http.ErrNotSupported) {
		return nil // The server sends the data when the handler returns.
	}
	return wrapWriteError(err)
}

// truncatedFrame is a deliberately incomplete frame of the streamed remote read format. It is
// appended to a failed response so that the client reports an error. It announces two bytes of data
// but contains only one.
const truncatedFrame = "\x02\x00\x00\x00\x00\x00"

// markTruncated appends an invalid frame to a streamed remote read response that is incomplete, so
// that the client detects the failure. Aborting the connection is not enough, because an HTTP/1.0
// client or proxy treats that as the normal end of the body.
func (r *readResponse) markTruncated() {
	if !r.complete && r.sent > 0 && r.buffer != nil {
		_, _ = r.buffer.Write([]byte(truncatedFrame)) // The client may have disconnected.
		_ = r.flush()
	}
}

// wrapWriteError categorizes an error from writing a response to the client. The result is an
// errkind.Unavailable error if the client read too slowly, and an errkind.Canceled error if the
// client disconnected.
func wrapWriteError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errkind.Wrap(errkind.Unavailable,
			fmt.Errorf("send remote read response: the client reads too slowly: %w", err))
	default:
		return errkind.Wrap(errkind.Canceled, fmt.Errorf("the client disconnected: %w", err))
	}
}

// closeQuerier closes a querier and logs any error. The error cannot affect the response, which is
// already complete or has failed.
func (a *API) closeQuerier(ctx context.Context, querier io.Closer) {
	if err := querier.Close(); err != nil {
		scope, _ := tenant.ScopeFromContext(ctx)
		a.log.Warn("querier close failed", "tenant", scope.Name(), "err", err)
	}
}

// logWarnings logs the warnings of a route whose response format cannot carry them. Package tiered
// has already handled the warnings about missing samples.
func (a *API) logWarnings(ctx context.Context, route string, warnings annotations.Annotations) {
	for text, w := range warnings {
		if incomplete.IsWarning(text) {
			continue
		}
		scope, _ := tenant.ScopeFromContext(ctx)
		a.log.Warn("query returned a warning", "tenant", scope.Name(), "route", route, "warning", w)
	}
}
