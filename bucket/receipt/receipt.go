// Package receipt detects an outdated copy of a bucket.
//
// A receipt is an empty object that is written after a set of uploads. A copy of the bucket lists the receipts
// before it reads any tenant, and writes them last. A bucket that has a receipt therefore also has the uploads.
package receipt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// Prefix is followed by the name of a receipt.
const Prefix = "~duramen/receipts/"

// Put stores a receipt. It is idempotent.
func Put(ctx context.Context, bkt bucket.Bucket, name string) error {
	if err := bkt.PutIfAbsent(ctx, Prefix+name, nil); err != nil && !errors.Is(err, bucket.ErrExists) {
		return fmt.Errorf("write the receipt %s: %w", name, errkind.Transient(err))
	}
	return nil
}

// Exists reports whether the bucket has a receipt. A listing confirms its absence.
func Exists(ctx context.Context, bkt bucket.Bucket, name string) (bool, error) {
	_, err := bkt.Stat(ctx, Prefix+name)
	if !errors.Is(err, bucket.ErrNotFound) {
		return err == nil, errkind.Transient(err)
	}
	names, err := list(ctx, bkt, name)
	return slices.Contains(names, name), err
}

// Missing returns the names of the receipts that src has and dst lacks.
func Missing(ctx context.Context, src, dst bucket.Bucket) ([]string, error) {
	names, err := list(ctx, src, "")
	if err != nil || len(names) == 0 {
		return nil, err
	}
	existing, err := list(ctx, dst, "")
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(existing, name) }), err
}

func list(ctx context.Context, bkt bucket.Bucket, prefix string) (names []string, _ error) {
	err := bkt.List(ctx, Prefix+prefix, true, func(o bucket.Object) error {
		names = append(names, strings.TrimPrefix(o.Key, Prefix))
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the receipts in %s: %w", bkt.Name(), errkind.Transient(err))
	}
	return names, nil
}
