package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/s3test"
)

const (
	s3Latency = 30 * time.Millisecond
	// maxColdReads and maxRoundTrips are the targets for a year with empty caches.
	maxColdReads, maxRoundTrips = 220, 3
	// stallPeriod is how long a server must be idle before it counts as waiting for the bucket.
	stallPeriod = 150 * time.Millisecond
)

// s3Proxy delays the requests to an S3 server, and counts the reads of byte ranges.
type s3Proxy struct {
	forward                *httputil.ReverseProxy
	reads, answered, bytes atomic.Int64
	// gate, if set, holds back each read until the channel is closed.
	gate atomic.Pointer[chan struct{}]
}

func newS3Proxy(address string) *s3Proxy {
	p := &s3Proxy{forward: httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})}
	p.forward.Transport = &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 256}
	p.forward.ModifyResponse = func(r *http.Response) error {
		if r.Request.Header.Get("Range") != "" {
			p.answered.Add(1)
			p.bytes.Add(r.ContentLength)
		}
		return nil
	}
	return p
}

func (p *s3Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Range") != "" {
		gate := p.gate.Load()
		p.reads.Add(1)
		if gate != nil {
			select {
			case <-*gate:
			case <-r.Context().Done():
			}
		}
	}
	time.Sleep(s3Latency)
	p.forward.ServeHTTP(w, r)
}

// countRoundTrips returns the number of sequential round trips of a request. It holds back all reads
// until the server is idle, and then releases them together. Unlike a count from timestamps, the
// result does not include reads that started late because the CPUs were busy.
func (p *s3Proxy) countRoundTrips(ctx context.Context, s *server, request string) (trips int, _ error) {
	first := make(chan struct{})
	p.gate.Store(&first)
	defer func() { close(*p.gate.Swap(nil)) }()
	released := p.reads.Load()
	done := make(chan error, 1)
	go func() {
		_, err := s.query(ctx, 0, request, true)
		done <- err
	}()

	var lastCPU time.Duration
	var lastEvents int64
	for {
		select {
		case err := <-done:
			return trips, err
		case <-time.After(stallPeriod):
		}
		u, err := s.usage()
		if err != nil {
			return 0, err
		}
		reads, answered := p.reads.Load(), p.answered.Load()
		idle := reads+answered == lastEvents && u.CPU-lastCPU < stallPeriod/50
		if idle && answered >= released && reads > released {
			next := make(chan struct{})
			close(*p.gate.Swap(&next))
			released = reads
			trips++
		}
		lastCPU, lastEvents = u.CPU, reads+answered
	}
}

// startS3 starts an S3 server whose buckets are the subdirectories of dir, and returns its address.
func (y *years) startS3(ctx context.Context, dir string) (*process.Process, string, error) {
	binary, err := process.Tool("versitygw")
	if err != nil {
		return nil, "", err
	}
	port, err := process.FreePort()
	if err != nil {
		return nil, "", err
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	address := fmt.Sprint("127.0.0.1:", port)
	p, _, err := process.StartReady(ctx, process.Spec{
		Name: "versitygw", Binary: binary, Dir: filepath.Join(y.dir, "servers", "s3"),
		URL: "http://" + address, Ready: "/health",
		Args: []string{
			"--port", address, "--access", s3test.AccessKey, "--secret", s3test.SecretKey, "--region", s3test.Region,
			"--health", "/health", "--quiet", "--keep-alive", "posix", dir,
		},
	})
	return p, address, err
}

// measureS3 runs the query of a row on a new Duramen server that reads the bucket through S3.
func (y *years) measureS3(ctx context.Context, r *yearRow, name string, results *yearResults) error {
	dir, bucketName := filepath.Split(y.bucketDir(r))
	s3, address, err := y.startS3(ctx, dir)
	if err != nil {
		return err
	}
	defer s3.Kill()
	proxy := newS3Proxy(address)
	front := httptest.NewServer(proxy)
	defer front.Close()

	args := []string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + front.Listener.Addr().String(), "-bucket.s3.insecure",
		"-bucket.s3.bucket-name=" + bucketName, "-bucket.s3.region=" + s3test.Region,
		"-bucket.s3.access-key-id=" + s3test.AccessKey, "-bucket.s3.secret-access-key=" + s3test.SecretKey,
	}
	s, err := y.start(ctx, r, name, args...)
	if err != nil {
		return err
	}
	trips, err := proxy.countRoundTrips(ctx, s, y.url(r, name))
	s.stop()
	if err != nil {
		return fmt.Errorf("%s on S3: %w", name, err)
	}

	if s, err = y.start(ctx, r, name, args...); err != nil {
		return err
	}
	defer s.stop()
	// A query from before the first block loads the manifest, which a running server has in memory.
	if _, err := s.query(ctx, 0, panels(0, 0, "up")[0].url(y.period.Start-1, ""), true); err != nil {
		return err
	}

	var runs [2]struct {
		cost
		reads, bytes int64
	}
	for i := range runs {
		proxy.reads.Store(0)
		proxy.bytes.Store(0)
		response, took, err := s.runQuery(ctx, 0, y.url(r, name), true)
		if err == nil {
			err = results.check(response, true)
		}
		if err != nil {
			return fmt.Errorf("%s on S3: %w", name, err)
		}
		runs[i].cost, runs[i].reads, runs[i].bytes = took, proxy.reads.Load(), proxy.bytes.Load()
	}
	u, err := s.usage()
	if err != nil {
		return err
	}

	cold, repeated := runs[0], runs[1]
	y.report.cold.addf("%s | %s | %d | %d | %.1f | %.3f | %.3f | %d | %.3f", r.name, name, cold.reads, trips,
		float64(cold.bytes)/1e6, cold.cpu.Seconds(), cold.latency.Seconds(), u.Peak/1e6, repeated.latency.Seconds())
	if name == rollupServer {
		y.report.addTarget(r.name+": cold reads", float64(cold.reads), maxColdReads)
		y.report.addTarget(r.name+": round trips", float64(trips), maxRoundTrips)
	}
	return nil
}
