package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/golang/snappy"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	grpcgzip "google.golang.org/grpc/encoding/gzip"
)

const protobufType = "application/x-protobuf"

// request is an encoded request that can be sent to several servers.
type request struct {
	method                string // If empty, it is GET without a body and POST with a body.
	path                  string
	victoriaPath          string // replaces path for VictoriaMetrics, unless it is empty
	body                  []byte
	contentType, encoding string
	acceptGzip            bool
	// export holds the same points as body. If it is set, Duramen gets the request over gRPC.
	export *pmetricotlp.ExportRequest
}

// getRequest returns a GET request that accepts gzip. pairs holds alternating names and values.
func getRequest(path string, pairs ...string) request {
	form := url.Values{}
	for pair := range slices.Chunk(pairs, 2) {
		form.Add(pair[0], pair[1])
	}
	return request{path: path + "?" + form.Encode(), acceptGzip: true}
}

// snappyRequest returns a request of remote write or remote read.
func snappyRequest(path string, message interface{ Marshal() ([]byte, error) }) (request, error) {
	body, err := message.Marshal()
	return request{path: path, body: snappy.Encode(nil, body), contentType: protobufType, encoding: "snappy"}, err
}

// gzipWriters avoids an allocation of about 1 MiB per request.
var gzipWriters = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(io.Discard, gzip.BestSpeed) // It fails only for an invalid level.
	return w
}}

func gzipRequest(path, contentType string, body []byte) (request, error) {
	w := gzipWriters.Get().(*gzip.Writer)
	defer gzipWriters.Put(w)

	var compressed bytes.Buffer
	w.Reset(&compressed)
	if _, err := w.Write(body); err != nil {
		return request{}, err
	}
	if err := w.Close(); err != nil {
		return request{}, err
	}
	return request{path: path, body: compressed.Bytes(), contentType: contentType, encoding: "gzip"}, nil
}

// call sends the requests in order, and discards the responses.
func (s *server) call(ctx context.Context, requests ...request) error {
	for _, r := range requests {
		var err error
		if r.export != nil && s.isDuramen() {
			err = s.export(ctx, *r.export)
		} else {
			_, err = s.send(ctx, r, io.Discard)
		}
		if err != nil {
			return fmt.Errorf("request to %s: %w", s.column, err)
		}
	}
	return nil
}

// callEach sends the requests to one server after the other.
func callEach(ctx context.Context, servers []*server, requests ...request) error {
	for _, s := range servers {
		if err := s.call(ctx, requests...); err != nil {
			return err
		}
	}
	return nil
}

// fetch sends an HTTP request, and returns the response body without gzip compression.
func (s *server) fetch(ctx context.Context, r request) ([]byte, error) {
	var body bytes.Buffer
	header, err := s.send(ctx, r, &body)
	if err != nil {
		return nil, fmt.Errorf("request to %s: %w", s.column, err)
	}
	if header.Get("Content-Encoding") != "gzip" {
		return body.Bytes(), nil
	}
	plain, err := gzip.NewReader(&body)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(plain)
}

// send sends an HTTP request, and copies the response body to w. Any status but 2xx is an error.
func (s *server) send(ctx context.Context, r request, w io.Writer) (http.Header, error) {
	method, path := http.MethodPost, r.path
	if r.body == nil {
		method = http.MethodGet
	}
	if s.column == victoria {
		path = cmp.Or(r.victoriaPath, path)
	}
	req, err := http.NewRequestWithContext(ctx, cmp.Or(r.method, method), s.client.BaseURL+path,
		bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	if r.contentType != "" {
		req.Header.Set("Content-Type", r.contentType)
	}
	if r.encoding != "" {
		req.Header.Set("Content-Encoding", r.encoding)
	}
	if r.acceptGzip {
		req.Header.Set("Accept-Encoding", "gzip")
	}

	response, err := s.client.HTTP.Do(req)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		text, _ := io.ReadAll(io.LimitReader(response.Body, 500)) // The status alone is a sufficient error.
		return nil, fmt.Errorf("%s returned %s: %q", path, response.Status, text)
	}
	_, err = io.Copy(w, response.Body)
	return response.Header, err
}

// export sends an OTLP request over gRPC, with gzip. Duramen serves gRPC on its HTTP port.
func (s *server) export(ctx context.Context, r pmetricotlp.ExportRequest) error {
	if s.grpcConn == nil {
		conn, err := grpc.NewClient("passthrough:///"+strings.TrimPrefix(s.client.BaseURL, "http://"),
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
		if err != nil {
			return err
		}
		s.grpcConn = conn
	}

	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	response, err := pmetricotlp.NewGRPCClient(s.grpcConn).Export(ctx, r, grpc.UseCompressor(grpcgzip.Name))
	if err != nil {
		return err
	}
	if partial := response.PartialSuccess(); partial.RejectedDataPoints() > 0 {
		return fmt.Errorf("%d points were rejected: %s", partial.RejectedDataPoints(), partial.ErrorMessage())
	}
	return nil
}

// flushVictoria makes VictoriaMetrics index and compress the samples that it has acknowledged. It
// skips other servers.
func flushVictoria(ctx context.Context, servers ...*server) error {
	if i := slices.IndexFunc(servers, func(s *server) bool { return s.column == victoria }); i >= 0 {
		return servers[i].call(ctx, request{path: "/internal/force_flush"})
	}
	return nil
}
