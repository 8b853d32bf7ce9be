package main

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/s3test"
)

// s3Bucket is a bucket on the local S3 server.
type s3Bucket struct {
	address, name string
	dir           string // holds each object as a file
}

// newS3Bucket creates an empty bucket. It starts the S3 server if necessary.
func (b *bench) newS3Bucket(ctx context.Context) (s3Bucket, error) {
	if b.s3 == nil {
		if err := b.startS3(ctx); err != nil {
			return s3Bucket{}, fmt.Errorf("start the S3 server: %w", err)
		}
	}
	dir, err := os.MkdirTemp(filepath.Join(b.s3.Dir, "buckets"), "bucket-")
	return s3Bucket{address: strings.TrimPrefix(b.s3.URL, "http://"), name: filepath.Base(dir), dir: dir}, err
}

// startS3 starts versitygw with the settings of s3test.Start, which only a test can call.
func (b *bench) startS3(ctx context.Context) error {
	binary, err := process.Tool("versitygw")
	if err != nil {
		return err
	}
	port, err := process.FreePort()
	if err != nil {
		return err
	}
	dir, err := b.tempDir()
	if err != nil {
		return err
	}
	buckets := filepath.Join(dir, "buckets")
	if err := os.Mkdir(buckets, 0o755); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	address := fmt.Sprint("127.0.0.1:", port)
	b.s3, _, err = process.StartReady(ctx, process.Spec{
		Name: "versitygw", Binary: binary, Dir: dir, URL: "http://" + address, Ready: "/health",
		Args: []string{
			"--port", address, "--access", s3test.AccessKey, "--secret", s3test.SecretKey, "--region", s3test.Region,
			"--quiet", "--keep-alive", "--health", "/health", "posix", buckets,
		},
	})
	return err
}

// flags returns the flags that connect a Duramen server to the bucket.
func (s s3Bucket) flags() []string {
	return []string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + s.address, "-bucket.s3.bucket-name=" + s.name,
		"-bucket.s3.insecure", "-bucket.s3.region=" + s3test.Region, "-bucket.s3.lookup=path",
		"-bucket.s3.access-key-id=" + s3test.AccessKey, "-bucket.s3.secret-access-key=" + s3test.SecretKey,
	}
}

// location returns the bucket's URL for duramenctl, which reads the credentials from its environment.
func (s s3Bucket) location() string {
	settings := url.Values{"endpoint": {s.address}, "region": {s3test.Region}, "insecure": {"true"}, "lookup": {"path"}}
	return "s3://" + s.name + "/?" + settings.Encode()
}
