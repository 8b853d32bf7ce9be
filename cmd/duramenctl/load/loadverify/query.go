package loadverify

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/storage/remote"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
)

// selection identifies the samples to read: the series of some pods of a run, within [mint, maxt]
// in milliseconds.
type selection struct {
	tenant, run string
	pods        []string // pod names, which contain no regular expression metacharacters
	mint, maxt  int64
}

// maxBody is the maximum size of a response body in bytes. The response for a typical window is
// about 10 MB.
const maxBody = 512 << 20

// Server is a client for the Prometheus-compatible read APIs of the server under test.
type Server struct {
	// URL is the base URL to which /api/v1/... is appended, such as
	// http://localhost:9009/prometheus.
	URL  string
	HTTP *http.Client
}

// NewServer returns a client for the server at url, with a request timeout of 5 minutes. Response
// compression is disabled, because it costs more time than it saves for a nearby server.
func NewServer(url string) *Server {
	return &Server{URL: url, HTTP: &http.Client{Timeout: 5 * time.Minute, Transport: Transport()}}
}

// Transport returns a new HTTP transport with the settings that NewServer uses. Callers can add TLS
// or authentication to it.
func Transport() *http.Transport {
	return &http.Transport{DisableCompression: true, Proxy: http.ProxyFromEnvironment}
}

// Close closes idle connections.
func (s *Server) Close() { s.HTTP.CloseIdleConnections() }

// errRetry marks a failed request that may succeed if it is retried.
var errRetry = errors.New("recoverable error")

// StatusError reports an HTTP response with a status other than 200.
type StatusError struct {
	Path   string
	Status int
	// Text is the start of the response body.
	Text string
}

// Error returns the request path, the status code and the start of the response body.
func (e *StatusError) Error() string {
	return fmt.Sprintf("%s returned HTTP status %d: %s", e.Path, e.Status, e.Text)
}

// post sends a POST request and returns the media type and body of the response. A status other
// than 200 results in a StatusError.
func (s *Server) post(
	ctx context.Context, tenant, path string, header http.Header, body []byte,
) (media string, respBody []byte, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL+path, bytes.NewReader(body))
	if err != nil {
		return "", nil, err
	}
	req.Header = header.Clone()
	req.Header.Set("User-Agent", "duramenctl")
	if tenant != "" {
		req.Header.Set("X-Scope-OrgID", tenant)
	}

	resp, err := s.HTTP.Do(req)
	if err != nil {
		return "", nil, fmt.Errorf("%w: %w", errRetry, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 500))
		err = &StatusError{Path: path, Status: resp.StatusCode, Text: string(text)}
		if resp.StatusCode/100 == 5 || resp.StatusCode == http.StatusTooManyRequests {
			err = fmt.Errorf("%w: %w", errRetry, err)
		}
		return "", nil, err
	}

	respBody, err = io.ReadAll(io.LimitReader(resp.Body, maxBody+1))
	switch {
	case err != nil:
		return "", nil, fmt.Errorf("%w: %w", errRetry, err)
	case len(respBody) > maxBody:
		return "", nil, fmt.Errorf("response exceeds the limit of %d bytes; read fewer samples per query", maxBody)
	}
	media, _, _ = strings.Cut(resp.Header.Get("Content-Type"), ";")
	return media, respBody, nil
}

// callAPI posts form to a query API endpoint and decodes the data field of the response into data.
// It returns the response's warnings.
func (s *Server) callAPI(
	ctx context.Context, tenant, path string, form url.Values, data any,
) (warnings []string, err error) {
	header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	_, body, err := s.post(ctx, tenant, path, header, []byte(form.Encode()))
	if err != nil {
		return nil, err
	}

	resp := struct {
		Status, ErrorType, Error string
		Warnings                 []string
		Data                     any
	}{Data: data}
	if err := json.Unmarshal(body, &resp); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if resp.Status != "success" {
		return nil, fmt.Errorf("%s returned status %s: %s: %s", path, resp.Status, resp.ErrorType, resp.Error)
	}
	return resp.Warnings, nil
}

func formatSeconds(ms int64) string { return strconv.FormatFloat(float64(ms)/1000, 'f', 3, 64) }

// query reads the selected samples with a range selector and calls each for every series. It
// returns the response's warnings.
func (s *Server) query(ctx context.Context, sel selection, each func(labels.Labels, []sample)) ([]string, error) {
	// Add 1 ms, because the start of a range selector is exclusive.
	expr := fmt.Sprintf(`{%s=%q,pod=~%q}[%dms]`,
		loadplan.RunLabel, sel.run, strings.Join(sel.pods, "|"), sel.maxt-sel.mint+1)
	var data struct {
		ResultType string
		Result     model.Matrix
	}
	warnings, err := s.callAPI(ctx, sel.tenant, "/api/v1/query",
		url.Values{"query": {expr}, "time": {formatSeconds(sel.maxt)}}, &data)
	if err != nil {
		return nil, err
	}
	if data.ResultType != "matrix" {
		return nil, fmt.Errorf("range selector returned result type %q instead of a matrix", data.ResultType)
	}
	for _, series := range data.Result {
		each(fromMetric(series.Metric), samplesOf(series))
	}
	return warnings, nil
}

func fromMetric(m model.Metric) labels.Labels {
	b := labels.NewScratchBuilder(len(m))
	for name, value := range m {
		b.Add(string(name), string(value))
	}
	b.Sort()
	return b.Labels()
}

// samplesOf merges the float and histogram samples of a series by time. It does not sort them, so
// that the caller can still detect out-of-order samples.
func samplesOf(series *model.SampleStream) []sample {
	samples := make([]sample, 0, len(series.Values)+len(series.Histograms))
	histograms := series.Histograms
	for _, v := range series.Values {
		for len(histograms) > 0 && histograms[0].Timestamp < v.Timestamp {
			samples = append(samples, sample{t: int64(histograms[0].Timestamp), rendered: histograms[0].Histogram})
			histograms = histograms[1:]
		}
		samples = append(samples, sample{t: int64(v.Timestamp), v: float64(v.Value)})
	}
	for _, h := range histograms {
		samples = append(samples, sample{t: int64(h.Timestamp), rendered: h.Histogram})
	}
	return slices.Clip(samples)
}

// list returns every series that matches a selector.
func (s *Server) list(
	ctx context.Context, tenant, selector string, mint, maxt int64,
) (series []model.Metric, warnings []string, err error) {
	form := url.Values{"match[]": {selector}, "start": {formatSeconds(mint)}, "end": {formatSeconds(maxt)}}
	warnings, err = s.callAPI(ctx, tenant, "/api/v1/series", form, &series)
	return series, warnings, err
}

// A read request is attempted up to maxAttempts times. The delay starts at firstBackoff and
// doubles, so that the retries outlast a server restart.
const (
	maxAttempts  = 7
	firstBackoff = 500 * time.Millisecond
)

// retry calls request until it returns nil or an error other than errRetry, at most maxAttempts
// times.
func retry(ctx context.Context, request func() error) error {
	for n, wait := 1, firstBackoff; ; n, wait = n+1, 2*wait {
		err := request()
		if !errors.Is(err, errRetry) || n == maxAttempts {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(wait):
		}
	}
}

// Media types of remote read responses.
const (
	streamedType = "application/x-streamed-protobuf"
	sampledType  = "application/x-protobuf"
)

// remoteRead reads the selected samples by remote read and calls each for every series. Like
// Prometheus, it prefers streamed chunks and falls back to samples. It uses the Prometheus
// decoders.
func (s *Server) remoteRead(ctx context.Context, sel selection, each func(labels.Labels, []sample)) ([]string, error) {
	req := prompb.ReadRequest{
		Queries: []*prompb.Query{{
			StartTimestampMs: sel.mint, EndTimestampMs: sel.maxt,
			Matchers: []*prompb.LabelMatcher{
				{Type: prompb.LabelMatcher_EQ, Name: loadplan.RunLabel, Value: sel.run},
				{Type: prompb.LabelMatcher_RE, Name: "pod", Value: strings.Join(sel.pods, "|")},
			},
		}},
		AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{
			prompb.ReadRequest_STREAMED_XOR_CHUNKS, prompb.ReadRequest_SAMPLES,
		},
	}
	raw, err := req.Marshal()
	if err != nil {
		return nil, err
	}
	media, body, err := s.post(ctx, sel.tenant, "/api/v1/read", http.Header{
		"Content-Type": {sampledType}, "Content-Encoding": {"snappy"}, "X-Prometheus-Remote-Read-Version": {"0.1.0"},
	}, s2.EncodeSnappy(nil, raw))
	if err != nil {
		return nil, err
	}

	set, err := decodeRead(media, body, sel.mint, sel.maxt)
	if err != nil {
		return nil, fmt.Errorf("remote read: %w", err)
	}
	if err := eachSeries(set, each); err != nil {
		return nil, fmt.Errorf("remote read: %w", err)
	}
	return nil, nil
}

func decodeRead(media string, body []byte, mint, maxt int64) (storage.SeriesSet, error) {
	switch media {
	case streamedType:
		stream := io.NopCloser(bytes.NewReader(body))
		return remote.NewChunkedSeriesSet(remote.NewChunkedReader(stream, maxBody, nil), stream, mint, maxt,
			func(error) {}), nil
	case sampledType:
		raw, err := s2.Decode(nil, body)
		if err != nil {
			return nil, err
		}
		var message prompb.ReadResponse
		if err := message.Unmarshal(raw); err != nil {
			return nil, err
		}
		if len(message.Results) != 1 {
			return nil, fmt.Errorf("got %d results for one query", len(message.Results))
		}
		return remote.FromQueryResult(false, message.Results[0]), nil
	default:
		return nil, fmt.Errorf("unexpected response content type %q", media)
	}
}

// eachSeries calls fn for each series in set. It merges consecutive entries with equal labels,
// because a series can span several frames of a streamed response.
func eachSeries(set storage.SeriesSet, fn func(labels.Labels, []sample)) error {
	lset, samples, open := labels.EmptyLabels(), []sample(nil), false
	flush := func() {
		if open {
			fn(lset, samples)
		}
	}
	var it chunkenc.Iterator
	for set.Next() {
		series := set.At()
		if next := series.Labels(); !open || !labels.Equal(next, lset) {
			flush()
			lset, samples, open = next, samples[:0], true
		}
		it = series.Iterator(it)
		for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
			got := sample{t: it.AtT()}
			switch kind {
			case chunkenc.ValHistogram:
				_, got.h = it.AtHistogram(nil)
			case chunkenc.ValFloatHistogram:
				_, got.fh = it.AtFloatHistogram(nil)
			default:
				_, got.v = it.At()
			}
			samples = append(samples, got)
		}
		if err := it.Err(); err != nil {
			return err
		}
	}
	flush()
	return set.Err()
}
