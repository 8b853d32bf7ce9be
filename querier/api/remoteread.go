package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/storage/remote"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/tenant"
)

// maxReadRequestBytes bounds a request of remote read when decompressed. Prometheus sends one query of some hundred
// bytes; a hostile request takes about fifty times its size when decoded.
const maxReadRequestBytes = 1 << 20

// remoteRead answers Prometheus' remote read.
//
// The protocol's messages are Prometheus' own, the handler is not: Prometheus' appends the text of a late error to what
// it has streamed, which a client can take for the end of a whole answer, and gives all errors the status 500.
func (a *API) remoteRead(w http.ResponseWriter, r *http.Request) {
	out := &readResponse{w: w}
	defer out.breakOff() // also when something panics
	err := a.answerRead(out, r)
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
	// The client learns only that the answer broke off, so the reason is said here.
	id, _ := tenant.FromContext(r.Context())
	a.log.Warn("remote read aborted in mid-response", "tenant", id, "kind", kind.String(), "err", err)
	panic(http.ErrAbortHandler)
}

func (a *API) answerRead(out *readResponse, r *http.Request) error {
	req, err := decodeReadRequest(r.Body)
	if err != nil {
		return errkind.Wrap(errkind.Invalid, err)
	}
	form, err := remote.NegotiateResponseType(req.AcceptedResponseTypes)
	if err != nil {
		return errkind.Wrap(errkind.Invalid, err)
	}
	if err := engine.CheckReadRegexes(req.Queries); err != nil {
		return err
	}
	ctx := r.Context()
	id, err := tenant.FromContext(ctx)
	if err != nil {
		return err
	}
	mint, asked := int64(math.MaxInt64), a.asked(r, id, "read")
	for _, query := range req.Queries {
		mint = min(mint, query.StartTimestampMs)
	}
	asked.Start, asked.Query = mint, selectors(req.Queries)
	ctx, end := a.engine.Activity().Begin(ctx, asked)
	defer end()
	out.w = timedWriter{out.w, readcost.Of(ctx)}
	release, err := a.engine.AdmitRemoteRead(ctx, id, mint)
	if err != nil {
		return err
	}
	defer release()
	state := a.engine.NewQuery(engine.Options{})
	answer := a.streamChunks
	if form != prompb.ReadRequest_STREAMED_XOR_CHUNKS {
		// What one message with all samples is built of counts as the memory of a query: it takes the place of one.
		if err := state.Admit(ctx, id); err != nil {
			return err
		}
		defer state.Release()
		answer = a.sendSamples
	}
	return state.Retry(ctx, mint, func() bool { return out.sent == 0 }, func() error {
		return answer(ctx, state, out, req.Queries)
	})
}

// decodeReadRequest reads a message that is compressed with snappy.
func decodeReadRequest(body io.Reader) (*prompb.ReadRequest, error) {
	most := snappy.MaxEncodedLen(maxReadRequestBytes)
	compressed, err := io.ReadAll(io.LimitReader(body, int64(most)+1))
	if err != nil {
		return nil, fmt.Errorf("read the request: %w", err)
	}
	size, err := snappy.DecodedLen(compressed)
	if err != nil {
		return nil, err
	}
	if size > maxReadRequestBytes || len(compressed) > most {
		return nil, fmt.Errorf("the request has more than %d bytes", maxReadRequestBytes)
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

// readSelection is what one query of a request selects.
type readSelection struct {
	mint, maxt int64
	hints      *storage.SelectHints
	matchers   []*labels.Matcher
}

// selectionOf reads a query. Hints narrow its range, as at Prometheus, and never widen it; hints whose times are both
// zero are those of a client that did not set them.
func selectionOf(query *prompb.Query) (readSelection, error) {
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

// sendSamples answers with all samples in one message, which is built in memory. The limit counts over all queries.
func (a *API) sendSamples(ctx context.Context, state *engine.Query, out *readResponse, queries []*prompb.Query) error {
	left := a.cfg.RemoteReadSampleLimit
	if left == 0 {
		left = math.MaxInt
	}
	var body []byte
	memory := state.NewSampleBudget() // of all queries together
	for _, query := range queries {
		message, n, err := a.readSamples(ctx, state, query, left, memory)
		if err != nil {
			return err
		}
		left -= n
		body = append(body, message...)
	}
	if snappy.MaxEncodedLen(len(body)) < 0 {
		return errkind.New(errkind.Invalid, "the answer has %d bytes, more than snappy takes; ask for less, or accept "+
			"streamed chunks", len(body))
	}
	return out.sendWhole("application/x-protobuf", "snappy", snappy.Encode(nil, body))
}

// readSamples returns the answer to one query, as a message that joins those of others by appending, and the number of
// its samples, which is at most left. The message is complete before the querier closes, in whose memory labels may lie.
func (a *API) readSamples(
	ctx context.Context, state *engine.Query, query *prompb.Query, left int, memory *engine.SampleBudget,
) ([]byte, int, error) {
	s, err := selectionOf(query)
	if err != nil {
		return nil, 0, err
	}
	set, deletions := storage.EmptySeriesSet(), false
	if s.mint <= s.maxt {
		querier := state.NewQuerier(s.mint, s.maxt)
		defer a.closeRead(ctx, querier)
		set = memory.Watch(ctx, querier.Select(ctx, false, s.hints, s.matchers...))
		deletions = querier.HasDeletions()
	}
	result, warnings, err := remote.ToQueryResult(set, max(left, 1)) // to it, 0 is no limit
	a.logWarnings(ctx, "read", warnings)
	var over remote.HTTPError // what Prometheus' codec says to the limit, and to nothing else
	switch {
	case errors.As(err, &over):
		return nil, 0, a.errReadLimit()
	case err != nil:
		return nil, 0, err
	}
	if deletions && !tiered.ListsSeries(s.hints) {
		result.Timeseries = slices.DeleteFunc(result.Timeseries, func(ts *prompb.TimeSeries) bool {
			return len(ts.Samples)+len(ts.Histograms) == 0 // all may be deleted
		})
	}
	n := 0
	for _, series := range result.Timeseries {
		n += len(series.Samples) + len(series.Histograms)
	}
	if n > left {
		return nil, 0, a.errReadLimit()
	}
	message, err := (&prompb.ReadResponse{Results: []*prompb.QueryResult{result}}).Marshal()
	return message, n, err
}

func (a *API) errReadLimit() error {
	return errkind.New(errkind.Invalid, "exceeded sample limit (%d); ask for less, or accept streamed chunks", a.cfg.RemoteReadSampleLimit)
}

// streamChunks answers with a frame for each series, in the order of labels, while it reads them.
func (a *API) streamChunks(ctx context.Context, state *engine.Query, out *readResponse, queries []*prompb.Query) error {
	out.w.Header().Set("Content-Type", "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse")
	frames, pool := remote.NewChunkedWriter(out, out), &sync.Pool{}
	for i, query := range queries {
		if err := a.streamQuery(ctx, state, frames, int64(i), query, pool); err != nil {
			return err
		}
	}
	return out.flush()
}

func (a *API) streamQuery(
	ctx context.Context, state *engine.Query, frames io.Writer, index int64, query *prompb.Query, pool *sync.Pool,
) error {
	s, err := selectionOf(query)
	if err != nil || s.mint > s.maxt {
		return err
	}
	querier, err := state.ChunkQuerier(s.mint, s.maxt)
	if err != nil {
		return err
	}
	defer a.closeRead(ctx, querier)
	set := querier.Select(ctx, true, s.hints, s.matchers...)
	warnings, err := remote.StreamChunkedReadResponses(frames, index, set, nil, a.cfg.RemoteReadMaxBytesInFrame, pool)
	a.logWarnings(ctx, "read", warnings)
	return err
}

// readResponse is the body of an answer of remote read. It makes sure that a client sees when the answer broke off: the
// frames of a stream say nothing of how many follow.
type readResponse struct {
	w        http.ResponseWriter
	sent     int64 // bytes of the body
	complete bool  // nothing is missing, or the answer is an error by its status
}

// Write sends a part of the body.
func (r *readResponse) Write(p []byte) (int, error) {
	n, err := r.w.Write(p)
	r.sent += int64(n)
	return n, unsent(err)
}

// sendWhole sends a body that is complete. A client can count whether all of it has arrived.
func (r *readResponse) sendWhole(contentType, encoding string, body []byte) error {
	header := r.w.Header()
	header.Set("Content-Type", contentType)
	header.Set("Content-Encoding", encoding)
	header.Set("Content-Length", strconv.Itoa(len(body)))
	_, err := r.Write(body)
	return err
}

// Flush implements http.Flusher for Prometheus' writer of frames, which has no use for an error here.
func (r *readResponse) Flush() { _ = r.flush() }

// flush sends what the server still holds back. An empty answer is sent by it, too.
func (r *readResponse) flush() error {
	err := http.NewResponseController(r.w).Flush()
	if errors.Is(err, http.ErrNotSupported) {
		return nil // the server sends it when the handler returns
	}
	return unsent(err)
}

// cutFrame is the beginning of a frame of two bytes: their number, their checksum, and one of them.
const cutFrame = "\x02\x00\x00\x00\x00\x00"

// breakOff marks an answer that is not complete, so that no client takes it for whole. The caller breaks the connection
// as well; but a client or a proxy of HTTP/1.0 takes that for the end, so that the last they get is half a frame.
func (r *readResponse) breakOff() {
	if !r.complete && r.sent > 0 && r.w.Header().Get("Content-Length") == "" {
		_, _ = r.w.Write([]byte(cutFrame)) // the client may be gone
		_ = r.flush()
	}
}

// unsent gives a failure to send its kind: the client is away, or too slow for the time that a query has.
func unsent(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errkind.Wrap(errkind.Unavailable, fmt.Errorf("the client reads too slowly: %w", err))
	default:
		return errkind.Wrap(errkind.Canceled, fmt.Errorf("the client is away: %w", err))
	}
}

// closeRead closes a querier whose answer is complete or failed already.
func (a *API) closeRead(ctx context.Context, querier io.Closer) {
	if err := querier.Close(); err != nil {
		id, _ := tenant.FromContext(ctx)
		a.log.Warn("querier did not close", "tenant", id, "err", err)
	}
}

// logWarnings logs what the answer of a route has no place for.
func (a *API) logWarnings(ctx context.Context, route string, warnings annotations.Annotations) {
	for _, w := range warnings {
		id, _ := tenant.FromContext(ctx)
		a.log.Warn("query has a warning", "tenant", id, "route", route, "warning", w)
	}
}
