package metricusage

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// prefix is the prefix of all objects of this package. It is followed by <tenant>/<random name>. It
// cannot collide with a tenant's directory, because it is not a valid tenant ID.
const prefix = "~duramen/queried/"

const (
	formatVersion = 1
	// maxObjectBytes limits an object after decompression. JSON needs up to 6 bytes for one byte.
	maxObjectBytes = 6 * maxHistoryBytes
	// readAttempts limits how often a report reads a history that other queriers keep replacing.
	readAttempts = 5
)

func tenantPrefix(tenantID string) string { return prefix + tenantID + "/" }

// object is the stored form of a history. It is JSON in gzip, which also provides a checksum.
type object struct {
	Version  int           `json:"version"`
	Since    int64         `json:"since"`
	Overflow day           `json:"overflow,omitempty"`
	Corrupt  day           `json:"corrupt,omitempty"`
	Uses     []objectEntry `json:"uses"`
}

type objectEntry struct {
	Kind   targetKind `json:"kind,omitempty"`
	Text   string     `json:"text"`
	Day    day        `json:"day"`
	Source Source     `json:"by"`
}

func encode(h *history) ([]byte, error) {
	o := object{Version: formatVersion, Since: h.since, Overflow: h.overflow, Corrupt: h.corrupt}
	for t, u := range h.uses {
		o.Uses = append(o.Uses, objectEntry{t.kind, t.text, u.day, u.source})
	}
	var data bytes.Buffer
	w := gzip.NewWriter(&data)
	err := errors.Join(json.NewEncoder(w).Encode(o), w.Close())
	return data.Bytes(), err
}

// decode returns an errkind.Corrupt error for invalid data. A newer format is not corrupt, because an
// older process must not replace it.
func decode(data []byte) (*history, error) {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, maxObjectBytes))
	}
	var o object
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	switch {
	case o.Version > formatVersion:
		return nil, errkind.New(errkind.Unavailable, "format version %d needs a newer release of Duramen", o.Version)
	case err != nil:
		return nil, errkind.Wrap(errkind.Corrupt, err)
	case o.Version != formatVersion:
		return nil, errkind.New(errkind.Corrupt, "invalid format version %d", o.Version)
	}

	h := &history{since: o.Since, overflow: o.Overflow, corrupt: o.Corrupt, uses: map[target]use{}}
	for _, e := range o.Uses {
		if e.Kind >= targetKinds {
			return nil, errkind.New(errkind.Corrupt, "invalid entry kind %d", e.Kind)
		}
		h.put(target{e.Kind, e.Text}, use{e.Day, e.Source})
	}
	return h, nil
}

// stored is the union of a tenant's objects.
//
// Objects are immutable. A writer merges all objects with its own uses, writes the result under a new
// name, and then deletes only the objects that it has merged. Concurrent writers therefore never lose
// a use. They leave several objects, which the next writer combines.
type stored struct {
	*history

	keys []string
	// vanished is true if another writer replaced an object before it could be read.
	vanished bool
	// hasCorrupt is true if an object is corrupt.
	hasCorrupt bool
}

func listKeys(ctx context.Context, bkt bucket.Bucket, tenantID string) (keys []string, _ error) {
	err := bkt.List(ctx, tenantPrefix(tenantID), true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	})
	return keys, errkind.Transient(err)
}

// read merges the objects of a tenant. It may miss uses while another process writes.
func (r *Recorder) read(ctx context.Context, tenantID string) (stored, error) {
	keys, err := listKeys(ctx, r.bkt, tenantID)
	if err != nil {
		return stored{}, err
	}

	s := stored{history: newHistory(), keys: keys}
	for _, key := range keys {
		h, err := r.readObject(ctx, key)
		switch {
		case err == nil:
			s.merge(h)
		case errors.Is(err, bucket.ErrNotFound):
			s.vanished = true
		case errkind.Of(err) == errkind.Corrupt:
			r.log.Warn("metric usage object is corrupt", "key", key, "err", err)
			s.corrupt, s.hasCorrupt = max(s.corrupt, dayOf(r.now())), true
		default:
			return stored{}, fmt.Errorf("read %s: %w", key, err)
		}
	}
	return s, nil
}

// readComplete is like read, but returns every use that was stored before the call. A listing during a
// write can miss both the old and the new object, so a second listing must confirm the first.
func (r *Recorder) readComplete(ctx context.Context, tenantID string) (stored, error) {
	for range readAttempts {
		s, err := r.read(ctx, tenantID)
		if err != nil {
			return s, err
		}
		keys, err := listKeys(ctx, r.bkt, tenantID)
		if err != nil || !s.vanished && slices.Equal(keys, s.keys) {
			return s, err
		}
	}
	return stored{}, errkind.New(errkind.Unavailable, "the objects changed during each of %d attempts", readAttempts)
}

func (r *Recorder) readObject(ctx context.Context, key string) (*history, error) {
	body, err := r.bkt.Get(ctx, key)
	if err != nil {
		return nil, errkind.Transient(err)
	}
	data, err := io.ReadAll(io.LimitReader(body, maxObjectBytes))
	if err := errors.Join(err, body.Close()); err != nil {
		return nil, errkind.Transient(err)
	}
	return decode(data)
}

// write stores h as a new object and returns its key.
func (r *Recorder) write(ctx context.Context, tenantID string, h *history) (key string, _ error) {
	data, err := encode(h)
	if err != nil {
		return "", err
	}
	key = tenantPrefix(tenantID) + rand.Text()
	return key, errkind.Transient(r.bkt.Put(ctx, key, bytes.NewReader(data), int64(len(data))))
}

// Purge deletes the stored metric usage of a tenant.
func Purge(ctx context.Context, bkt bucket.Bucket, tenantID string) error {
	keys, err := listKeys(ctx, bkt, tenantID)
	if err == nil && len(keys) > 0 {
		err = errkind.Transient(bkt.Delete(ctx, keys...))
	}
	if err != nil {
		return fmt.Errorf("purge metric usage of tenant %s: %w", tenantID, err)
	}
	return nil
}
