package rulestore

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// formatVersion is the newest version of the format in which rules are stored in the bucket. It
	// must be incremented for every new field whose loss is unsafe, because a release that does not know
	// the field drops it when it writes the next version. Format 2 adds source tenants.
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

func encode(ctx context.Context, o object) ([]byte, error) {
	return compressed(func(w io.Writer) error { return writeObject(ctx, w, o) })
}

// writeObject writes o as JSON, one group at a time.
func writeObject(ctx context.Context, w io.Writer, o object) error {
	groups := o.Groups
	o.Format, o.Groups = formatVersion, []Group{}
	text, err := json.Marshal(o)
	if err != nil {
		return fmt.Errorf("encode rules: %w", err)
	}

	const end = "]}" // The groups are the last field.
	out, size := bufio.NewWriter(w), len(text)
	_, _ = out.Write(text[:len(text)-len(end)]) // Flush returns the errors of all writes.
	for i := range groups {
		text, err := groups[i].MarshalJSON()
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return fmt.Errorf("encode rules: %w", err)
		}
		if i > 0 {
			size++
			_ = out.WriteByte(',')
		}
		if size += len(text); size > maxSetBytes {
			return errkind.New(errkind.Unprocessable, "the tenant's rules would exceed the size limit of %d bytes",
				maxSetBytes)
		}
		_, _ = out.Write(text)
	}
	_, _ = out.WriteString(end)
	return out.Flush()
}

// groupFilter returns the form in which a decoded group is kept. It may keep text, which is the group as JSON.
type groupFilter func(g Group, text []byte) Group

// decode parses a tenant's stored rule groups, as serialized by the encode function. It returns an
// errkind.Corrupt error for invalid data, and an errkind.Unavailable error if the data is in the
// format of a newer release.
func decode(ctx context.Context, data []byte, filter groupFilter) (o object, _ error) {
	err := decompressed(data, maxSetBytes, func(d *json.Decoder) (err error) {
		o, err = nextObject(ctx, d, func(string) groupFilter { return filter })
		return err
	})
	switch {
	case ctx.Err() != nil:
		return object{}, ctx.Err()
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
	return o, nil
}

// nextObject decodes an object, one group at a time.
func nextObject(ctx context.Context, d *json.Decoder, filterOf func(tenantID string) groupFilter) (object, error) {
	var o object
	fields := map[json.Token]any{
		"format": &o.Format, "write_id": &o.WriteID, "after": &o.After, "tenant": &o.Tenant, "version": &o.Version,
	}
	err := eachElement(d, '{', func() error {
		name, err := d.Token()
		if err != nil {
			return err
		}
		if name != "groups" {
			return d.Decode(cmp.Or[any](fields[name], new(json.RawMessage)))
		}

		filter := filterOf(o.Tenant)
		return eachElement(d, '[', func() error {
			var text json.RawMessage
			if err := d.Decode(&text); err != nil {
				return err
			}
			var g Group
			if err := g.UnmarshalJSON(text); err != nil {
				return err
			}
			o.Groups = append(o.Groups, filter(g, text))
			return ctx.Err()
		})
	})
	o.writeID, o.after = o.WriteID, o.After
	return o, err
}

// eachElement calls read for each element of the next JSON array or object, which may be null.
func eachElement(d *json.Decoder, open json.Delim, read func() error) error {
	token, err := d.Token()
	if err != nil || token == nil {
		return err
	}
	if token != open {
		return fmt.Errorf("expected %s before offset %d", open, d.InputOffset())
	}
	for d.More() {
		if err := read(); err != nil {
			return err
		}
	}
	_, err = d.Token()
	return err
}

// encodeCache encodes the rules of all tenants for the cache file on local disk, without omitted groups.
func encodeCache(ctx context.Context, sets map[string]*Set) ([]byte, error) {
	return compressed(func(w io.Writer) error {
		out, separator := bufio.NewWriter(w), ""
		_ = out.WriteByte('[') // Flush returns the errors of all writes.
		for _, set := range sets {
			o := object{WriteID: set.writeID, Set: *set}
			if set.partial() {
				o.WriteID = "" // The copy must never stand in for the stored version.
				o.Groups = slices.DeleteFunc(slices.Clone(o.Groups), func(g Group) bool { return g.OmittedBytes > 0 })
			}
			_, _ = out.WriteString(separator)
			if err := writeObject(ctx, out, o); err != nil {
				return err
			}
			separator = ","
		}
		_ = out.WriteByte(']')
		return out.Flush()
	})
}

func decodeCache(ctx context.Context, data []byte, filterOf func(string) groupFilter) (sets []*Set, _ error) {
	err := decompressed(data, math.MaxInt64-1, func(d *json.Decoder) error {
		return eachElement(d, '[', func() error {
			o, err := nextObject(ctx, d, filterOf)
			sets = append(sets, &o.Set)
			return err
		})
	})
	return sets, err
}

// compressed returns the output of write as a zstd frame.
func compressed(write func(io.Writer) error) ([]byte, error) {
	var data bytes.Buffer
	z, err := zstd.NewWriter(&data, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(MaxGroupBytes))
	if err != nil {
		return nil, err
	}
	err = cmp.Or(write(z), z.Close())
	return data.Bytes(), err
}

// decompressed passes up to limit bytes of a zstd frame to read, and then verifies the frame's checksum.
func decompressed(data []byte, limit int64, read func(*json.Decoder) error) error {
	z, err := zstd.NewReader(bytes.NewReader(data), zstd.WithDecoderConcurrency(1),
		zstd.WithDecoderMaxWindow(maxSetBytes))
	if err != nil {
		return err
	}
	defer z.Close()

	d := json.NewDecoder(io.LimitReader(z, limit+1))
	if err := read(d); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return cmp.Or(err, errors.New("unexpected data after the rules"))
	}
	return nil
}
