package cloud

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/bloberror"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blockblob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"

	"github.com/duramendb/duramen/bucket"
)

// azure is the driver for Azure Blob Storage.
type azure struct{ container *container.Client }

// NewAzure returns a client for the container of a valid cfg. It sends no request.
func NewAzure(cfg AzureConfig) (*Bucket, error) {
	endpoint := cmp.Or(strings.TrimSuffix(cfg.Endpoint, "/"), "https://"+cfg.AccountName+".blob.core.windows.net")
	url := endpoint + "/" + cfg.ContainerName
	client, err := newAzureClient(url, cfg.AccountName, cmp.Or(string(cfg.AccountKey), os.Getenv("AZURE_STORAGE_KEY")))
	if err != nil {
		return nil, fmt.Errorf("open Azure container %s: %w", url, err)
	}
	return &Bucket{name: "Azure container " + url, driver: azure{client}}, nil
}

func newAzureClient(url, account, key string) (*container.Client, error) {
	var options container.ClientOptions
	options.Transport = &http.Client{Transport: newTransport()}
	options.Retry.MaxRetries = -1 // The transport retries.
	if key != "" {
		credential, err := container.NewSharedKeyCredential(account, key)
		if err != nil {
			return nil, err
		}
		return container.NewClientWithSharedKeyCredential(url, credential, &options)
	}
	credential, err := azidentity.NewDefaultAzureCredential(nil)
	if err != nil {
		return nil, err
	}
	return container.NewClient(url, credential, &options)
}

func (a azure) get(ctx context.Context, key string, off, length int64) (io.ReadCloser, string, error) {
	options := &blob.DownloadStreamOptions{Range: blob.HTTPRange{Offset: off, Count: length}}
	resp, err := a.container.NewBlobClient(key).DownloadStream(ctx, options)
	return resp.Body, value(resp.ContentRange), azureError(err)
}

func (a azure) stat(ctx context.Context, key string) (bucket.Object, error) {
	p, err := a.container.NewBlobClient(key).GetProperties(ctx, nil)
	o := bucket.Object{Key: key, Size: value(p.ContentLength), LastModified: value(p.LastModified)}
	o.MD5 = hex.EncodeToString(p.ContentMD5)
	return o, azureError(err)
}

func (a azure) put(ctx context.Context, key string, r io.Reader, _ int64, ifAbsent bool) error {
	options := &blockblob.UploadStreamOptions{BlockSize: partBytes}
	if ifAbsent {
		absent := &blob.ModifiedAccessConditions{IfNoneMatch: new(azcore.ETagAny)}
		options.AccessConditions = &blob.AccessConditions{ModifiedAccessConditions: absent}
	}
	_, err := a.container.NewBlockBlobClient(key).UploadStream(ctx, r, options)
	if !ifAbsent || !bloberror.HasCode(err, bloberror.BlobAlreadyExists, bloberror.ConditionNotMet) {
		return azureError(err)
	}

	// An account with a hierarchical namespace lists in another order and keeps empty directories.
	// Only such an account reports the resource type of a blob. The check is here because
	// bucket.Probe causes a conflict before the first real write. Get Account Information would be
	// more direct, but the role Storage Blob Data Contributor does not allow it.
	var resp *http.Response
	_, err = a.stat(policy.WithCaptureResponse(ctx, &resp), key)
	if err == nil && resp.Header.Get("X-Ms-Resource-Type") != "" {
		return errors.New("storage accounts with a hierarchical namespace (Data Lake Storage) are not supported")
	}
	return bucket.ErrExists
}

func (a azure) list(ctx context.Context, prefix, delimiter, token string) ([]bucket.Object, string, error) {
	options := &container.ListBlobsHierarchyOptions{Prefix: &prefix, Marker: &token, MaxResults: new(int32(1000))}
	resp, err := a.container.NewListBlobsHierarchyPager(delimiter, options).NextPage(ctx)
	if err != nil || resp.Segment == nil {
		return nil, "", cmp.Or(azureError(err), errors.New("response is not a blob listing"))
	}
	var page []bucket.Object
	for _, item := range resp.Segment.BlobItems {
		key, p := value(item.Name), value(item.Properties)
		page = append(page, bucket.Object{Key: key, Size: value(p.ContentLength), LastModified: value(p.LastModified)})
	}
	for _, common := range resp.Segment.BlobPrefixes {
		page = append(page, bucket.Object{Key: value(common.Name)})
	}
	return page, value(resp.NextMarker), nil
}

func (a azure) remove(ctx context.Context, key string) error {
	_, err := a.container.NewBlobClient(key).Delete(ctx, nil)
	return azureError(err)
}

// azureError maps an error response, and shortens the library's multi-line message to one line.
func azureError(err error) error {
	switch e, ok := errors.AsType[*azcore.ResponseError](err); {
	case !ok:
		return err
	case e.ErrorCode == string(bloberror.BlobNotFound):
		return bucket.ErrNotFound
	case e.StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return errPastEnd
	default:
		return fmt.Errorf("%d %s, request %q", e.StatusCode, e.ErrorCode, e.RawResponse.Header.Get("X-Ms-Request-Id"))
	}
}

// value returns *p, or the zero value if the response lacks the field.
func value[T any](p *T) T { return *cmp.Or(p, new(T)) }
