package rulestore

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// formatVersion is the newest version of the format in which rules are stored in the bucket. It
	// must be incremented for every new field, because a release that does not know the field would
	// drop it when it writes the next version. Format 2 adds source tenants.
	formatVersion = 2

	// maxSetBytes limits the size of a tenant's rules as uncompressed JSON. It is enough for about
	// 300,000 rules.
	maxSetBytes = 64 << 20
)

// object is one version of a tenant's rules as stored in the bucket. It is encoded as JSON and
// compressed into a zstd frame with a checksum.
type object struct {
	Format int `json:"format"`
	// WriteID is a random ID. If the response to an upload is lost, it lets the writer distinguish
	// its own object from that of a concurrent writer. After is the WriteID of the version that
	// this version was derived from.
	WriteID string `json:"write_id"`
	After   string `json:"after,omitempty"`
	Set
}

// formatOf returns the oldest format that can hold a set. Older releases can therefore still read
// the rules of tenants that use no newer field.
func formatOf(set *Set) int {
	if slices.ContainsFunc(set.Groups, func(g Group) bool { return len(g.SourceTenants) > 0 }) {
		return formatVersion
	}
	return 1
}

func encode(o object) ([]byte, error) {
	o.Format = formatOf(&o.Set)
	data, err := json.Marshal(o)
	if err != nil {
		return nil, fmt.Errorf("encode rules: %w", err)
	}
	if len(data) > maxSetBytes {
		return nil, errkind.New(errkind.Unprocessable,
			"the tenant's rules would have a size of %d bytes, which exceeds the limit of %d bytes",
			len(data), maxSetBytes)
	}
	return compress(data)
}

// decode parses a tenant's stored rule groups, as serialized by the encode function. It returns an
// errkind.Corrupt error for invalid data, and an errkind.Unavailable error if the data is in the
// format of a newer release.
func decode(data []byte) (o object, _ error) {
	data, err := decompress(data, maxSetBytes)
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	switch {
	case err != nil:
		return object{}, errkind.New(errkind.Corrupt, "decode rules: %w", err)
	case o.Format > formatVersion:
		return object{}, errkind.New(errkind.Unavailable,
			"rules are stored in format %d by a newer release; this release supports up to format %d",
			o.Format, formatVersion)
	case o.Format < 1 || o.WriteID == "" || o.Tenant == "" || o.Version == 0:
		return object{}, errkind.New(errkind.Corrupt,
			"stored rule groups are corrupt: a required field (format, tenant, version or write ID) is missing")
	}
	o.writeID = o.WriteID
	return o, nil
}

// encodeCache encodes the rules of all tenants for the cache file on local disk.
func encodeCache(sets map[string]*Set) ([]byte, error) {
	objects := make([]object, 0, len(sets))
	for _, set := range sets {
		objects = append(objects, object{Format: formatOf(set), WriteID: set.writeID, Set: *set})
	}
	data, err := json.Marshal(objects)
	if err != nil {
		return nil, err
	}
	return compress(data)
}

func decodeCache(data []byte) (objects []object, _ error) {
	data, err := decompress(data, 1<<40) // The local file is trusted, so its size is effectively unlimited.
	if err == nil {
		err = json.Unmarshal(data, &objects)
	}
	for i := range objects {
		objects[i].writeID = objects[i].WriteID
	}
	return objects, err
}

func compress(data []byte) ([]byte, error) {
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	return z.EncodeAll(data, nil), nil
}

func decompress(data []byte, limit uint64) ([]byte, error) {
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(limit))
	if err != nil {
		return nil, err
	}
	defer z.Close()
	return z.DecodeAll(data, nil)
}
