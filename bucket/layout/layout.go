// Package layout lists all kinds of objects that Duramen stores in a bucket. Backups and tenant deletion use this
// list, so a new kind needs an entry in Kinds. Each tenant should have a directory of objects that never change.
package layout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Placeholders in Kind.Pattern.
const (
	tenantPart = "<tenant>"
	blockPart  = "<ulid>"
)

// GeneratedTokensKey is the key of the credentials file that a new installation has generated.
const GeneratedTokensKey = "~duramen/generated-credentials.yaml"

// CopyMode defines how a bucket copy treats a kind.
type CopyMode int

const (
	// Mirrored objects are copied byte for byte. Each must fit into memory, and be empty, JSON or gzip.
	Mirrored CopyMode = iota
	// Dedicated objects have their own procedure, because their order or their version numbers matter.
	Dedicated
	// Skipped objects are derived from other objects, or describe only their own bucket.
	Skipped
)

// Kind describes one kind of object. By default, it is copied and is deleted with its tenant.
type Kind struct {
	Name string
	// Pattern is the key of the object. If it ends in a slash, it is the prefix of the objects.
	Pattern string
	Copy    CopyMode
	// Outlives is true if an object remains after a tenant deletion. Its own package removes the tenant's data.
	Outlives bool
	// FromReads is true if a query can create the object, even for a misspelled tenant.
	FromReads bool
}

// Kinds returns all kinds. Tests fail if the product writes a key that matches none of them.
func Kinds() []Kind {
	return []Kind{
		{Name: "block", Pattern: "<tenant>/<ulid>/", Copy: Dedicated},
		{Name: "manifest", Pattern: "<tenant>/duramen/manifest/", Copy: Dedicated, Outlives: true},
		{Name: "copy of deletions and lost ranges", Pattern: "<tenant>/duramen/records.json", Copy: Skipped},
		{Name: "repair report", Pattern: "<tenant>/duramen/quarantine/"},
		{Name: "conversion record", Pattern: "<tenant>/duramen/converted/"},
		{Name: "hash of an uploaded block", Pattern: "<tenant>/duramen/uploaded/"},
		{Name: "rollup", Pattern: "<tenant>/duramen/rollups/", Copy: Skipped},
		{Name: "second copy of a block mark", Pattern: "<tenant>/markers/", Copy: Skipped},
		{Name: "bucket index", Pattern: "<tenant>/bucket-index.json.gz", Copy: Skipped},

		{Name: "rules", Pattern: "~duramen/rules/<tenant>/", Copy: Dedicated, Outlives: true},
		{Name: "Alertmanager state", Pattern: "~duramen/alertmanager/<tenant>/"},
		{Name: "metric metadata", Pattern: "~duramen/metadata/<tenant>/"},
		{Name: "metric usage", Pattern: "~duramen/queried/<tenant>/", FromReads: true},
		{Name: "Pushgateway marker", Pattern: "~duramen/pushgateway/<tenant>"},
		{Name: "copy record", Pattern: "~duramen/copies/<tenant>", Copy: Skipped},
		// A server restores the mark from the manifest.
		{Name: "tenant deletion mark", Pattern: "__markers__/<tenant>/", Copy: Skipped, Outlives: true},

		{Name: "identity", Pattern: "~duramen/identity.json", Copy: Dedicated},
		{Name: "hashes of generated tokens", Pattern: GeneratedTokensKey, Copy: Dedicated},
		{Name: "receipt", Pattern: "~duramen/receipts/", Copy: Dedicated},
		{Name: "time of the last backup", Pattern: "~duramen/last-backup", Copy: Skipped},
		// A restored bucket must not wait for the disks of the old cluster. Running ingesters write the record back.
		{Name: "membership record", Pattern: "~duramen/ring/", Copy: Skipped},
		{Name: "run IDs of ingesters", Pattern: "~duramen/runs/", Copy: Skipped},
		{Name: "clock", Pattern: "~duramen/clock", Copy: Skipped},
		{Name: "write probe", Pattern: "~duramen/probe/", Copy: Skipped},
	}
}

// Known reports whether key belongs to any kind.
func Known(key string) bool {
	return slices.ContainsFunc(Kinds(), func(k Kind) bool { return k.matches(key) })
}

func (k Kind) matches(key string) bool {
	got, want := strings.Split(key, "/"), strings.Split(k.Pattern, "/")
	for i, part := range want[:min(len(want), len(got))] {
		ok := part == got[i]
		switch part {
		case "":
			return true
		case tenantPart:
			ok = tenant.ValidateID(got[i]) == nil
		case blockPart:
			_, err := ulid.ParseStrict(got[i])
			ok = err == nil
		}
		if !ok {
			return false
		}
	}
	return len(got) == len(want)
}

// Keys returns the sorted keys of a tenant's objects of this kind.
func (k Kind) Keys(ctx context.Context, bkt bucket.Bucket, tenantID string) (keys []string, _ error) {
	prefix, _, _ := strings.Cut(strings.Replace(k.Pattern, tenantPart, tenantID, 1), blockPart)
	err := bkt.List(ctx, prefix, true, func(o bucket.Object) error {
		// Without a slash, the prefix also matches the objects of tenants with longer IDs.
		if o.Key == prefix || strings.HasSuffix(prefix, "/") && k.matches(o.Key) {
			keys = append(keys, o.Key)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", prefix, errkind.Transient(err))
	}
	return keys, nil
}

// Tenants returns the sorted IDs of the tenants that have a directory, or another object that a copy includes.
func Tenants(ctx context.Context, bkt bucket.Bucket) ([]string, error) {
	ids, listed := map[string]bool{}, map[string]bool{}
	for _, k := range Kinds() {
		prefix, rest, perTenant := strings.Cut(k.Pattern, tenantPart)
		if !perTenant || k.Copy == Skipped || listed[prefix] {
			continue
		}
		listed[prefix] = true
		err := bkt.List(ctx, prefix, false, func(o bucket.Object) error {
			id, isFolder := strings.CutSuffix(strings.TrimPrefix(o.Key, prefix), "/")
			if isFolder == (rest != "") && tenant.ValidateID(id) == nil {
				ids[id] = true
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("list tenants: %w", errkind.Transient(err))
		}
	}
	return slices.Sorted(maps.Keys(ids)), nil
}

var errFound = errors.New("object found")

// HasTenant reports whether any directory of a tenant has an object, other than the records of its queries.
func HasTenant(ctx context.Context, bkt bucket.Bucket, tenantID string) (bool, error) {
	listed := map[string]bool{}
	for _, k := range Kinds() {
		prefix, _, perTenant := strings.Cut(k.Pattern, tenantPart+"/")
		if !perTenant || k.FromReads || listed[prefix] {
			continue
		}
		listed[prefix] = true
		err := bkt.List(ctx, prefix+tenantID+"/", true, func(bucket.Object) error { return errFound })
		if errors.Is(err, errFound) {
			return true, nil
		}
		if err != nil {
			return false, fmt.Errorf("list %s: %w", prefix+tenantID, errkind.Transient(err))
		}
	}
	return false, nil
}

// PurgeExternal deletes the objects of a tenant that are outside its directory, unless their kind outlives the
// tenant.
func PurgeExternal(ctx context.Context, bkt bucket.Bucket, tenantID string) error {
	for _, k := range Kinds() {
		if external := strings.Index(k.Pattern, tenantPart) > 0; !external || k.Outlives {
			continue
		}
		keys, err := k.Keys(ctx, bkt, tenantID)
		if len(keys) > 0 {
			err = errkind.Transient(bkt.Delete(ctx, keys...))
		}
		if err != nil {
			return fmt.Errorf("purge %s: %w", k.Name, err)
		}
	}
	return nil
}
