package cloud

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"cloud.google.com/go/auth/credentials"
	"cloud.google.com/go/auth/httptransport"
	"google.golang.org/api/googleapi"
	"google.golang.org/api/option"
	"google.golang.org/api/storage/v1"

	"github.com/duramendb/duramen/bucket"
)

// gcs is the driver for the JSON API of Google Cloud Storage.
type gcs struct {
	objects *storage.ObjectsService
	bucket  string
}

// NewGCS returns a client for the bucket of a valid cfg. It fails if it finds no Application Default
// Credentials. The search may query the metadata server, but NewGCS sends no request to GCS.
func NewGCS(cfg GCSConfig) (*Bucket, error) {
	name, endpoint := "GCS bucket "+cfg.BucketName, cmp.Or(cfg.Endpoint, "https://storage.googleapis.com")
	client, err := httptransport.NewClient(&httptransport.Options{
		BaseRoundTripper:      newTransport(),
		DetectOpts:            &credentials.DetectOptions{Scopes: []string{storage.DevstorageReadWriteScope}},
		DisableAuthentication: strings.HasPrefix(endpoint, "http://"),
		DisableTelemetry:      true,
	})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	service, err := storage.NewService(context.Background(), option.WithHTTPClient(client),
		option.WithEndpoint(strings.TrimSuffix(endpoint, "/")+"/storage/v1/"))
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	return &Bucket{name: name, driver: gcs{service.Objects, cfg.BucketName}}, nil
}

func (g gcs) get(ctx context.Context, key string, off, length int64) (io.ReadCloser, string, error) {
	call := g.objects.Get(g.bucket, key).Context(ctx)
	if length > 0 {
		call.Header().Set("Range", fmt.Sprintf("bytes=%d-%d", off, off+length-1))
	}
	resp, err := call.Download()
	if err != nil {
		return nil, "", gcsError(err)
	}
	return resp.Body, resp.Header.Get("Content-Range"), nil
}

func (g gcs) stat(ctx context.Context, key string) (bucket.Object, error) {
	o, err := g.objects.Get(g.bucket, key).Context(ctx).Do()
	if err != nil {
		return bucket.Object{}, gcsError(err)
	}
	object, err := gcsObject(o)
	sum, sumErr := base64.StdEncoding.DecodeString(o.Md5Hash)
	object.MD5 = hex.EncodeToString(sum)
	return object, errors.Join(err, sumErr)
}

func (g gcs) put(ctx context.Context, key string, r io.Reader, size int64, ifAbsent bool) error {
	// The library allocates a whole part. An object that is smaller than a part needs one request.
	call, part := g.objects.Insert(g.bucket, &storage.Object{Name: key}), min(max(size, 0)+1, partBytes)
	if ifAbsent {
		call, part = call.IfGenerationMatch(0), 0 // The library would retry parts.
	}
	_, err := call.Context(ctx).Media(r, googleapi.ChunkSize(int(part))).Do()
	if e, ok := errors.AsType[*googleapi.Error](err); ok && e.Code == http.StatusPreconditionFailed {
		return bucket.ErrExists
	}
	return err
}

func (g gcs) list(ctx context.Context, prefix, delimiter, token string) ([]bucket.Object, string, error) {
	resp, err := g.objects.List(g.bucket).Context(ctx).Prefix(prefix).Delimiter(delimiter).PageToken(token).Do()
	if err != nil {
		return nil, "", err
	}
	page := make([]bucket.Object, len(resp.Items))
	for i, item := range resp.Items {
		if page[i], err = gcsObject(item); err != nil {
			return nil, "", err
		}
	}
	for _, common := range resp.Prefixes {
		page = append(page, bucket.Object{Key: common})
	}
	return page, resp.NextPageToken, nil
}

func (g gcs) remove(ctx context.Context, key string) error {
	return gcsError(g.objects.Delete(g.bucket, key).Context(ctx).Do())
}

func gcsObject(o *storage.Object) (bucket.Object, error) {
	modified, err := time.Parse(time.RFC3339, o.Updated)
	return bucket.Object{Key: o.Name, Size: int64(o.Size), LastModified: modified}, err //nolint:gosec // at most 5 TiB
}

// gcsError maps the error of a request for an existing object. GCS reports a missing object and a
// missing bucket with the same status and reason. Only the message differs.
func gcsError(err error) error {
	switch e, ok := errors.AsType[*googleapi.Error](err); {
	case ok && e.Code == http.StatusNotFound && !strings.Contains(e.Body, "bucket does not exist"):
		return bucket.ErrNotFound
	case ok && e.Code == http.StatusRequestedRangeNotSatisfiable:
		return errPastEnd
	default:
		return err
	}
}
