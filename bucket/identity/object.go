package identity

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"time"

	"github.com/duramendb/duramen/bucket"
)

// Key is the name of the object that stores the random ID that identifies a bucket. The name cannot
// collide with tenant data, because "~duramen" is not a valid tenant ID.
const Key = "~duramen/identity.json"

// maxObjectBytes is the maximum number of bytes to read from the object that stores the bucket's
// unique ID. The object normally has about 80 bytes.
const maxObjectBytes = 4 << 10

var validID = regexp.MustCompile(`^[a-zA-Z0-9-]{1,64}$`)

// object is the JSON format of the object that stores the bucket's unique ID. Unknown fields are
// ignored.
type object struct {
	ID string `json:"id"`
	// CreatedAt is in milliseconds since the Unix epoch. It is informational only.
	CreatedAt int64 `json:"created_at"`
	// FormatLevel is the format level of the bucket. It is 1 if the stored object lacks the field.
	FormatLevel int `json:"format_level"`
}

func encode(o object) []byte {
	data, _ := json.Marshal(o) // Marshaling strings and numbers cannot fail.
	return append(data, '\n')
}

// decode parses the JSON file that uniquely identifies a bucket. A valid ID consists of letters,
// digits and dashes.
func decode(data []byte) (object, error) {
	o := object{FormatLevel: 1}
	if err := json.Unmarshal(data, &o); err != nil {
		return object{},
			fmt.Errorf(`decode %s: %w; overwrite this object with {"id": "<bucket ID>"}, and restart a `+
				`server. To find the ID, see the local file bucket.json on any instance that uses this bucket`,
				Key, err)
	}
	if !validID.MatchString(o.ID) {
		return object{}, fmt.Errorf("decode %s: id must consist of 1 to 64 letters, digits and dashes", Key)
	}
	return o, nil
}

// Find returns the random ID that is stored in a bucket to identify it, or "" if there is none. It
// sends one request.
func Find(ctx context.Context, bkt bucket.Bucket) (string, error) {
	o, err := find(ctx, bkt)
	return o.ID, err
}

// find returns the identity object of a bucket, or the zero value if there is none.
func find(ctx context.Context, bkt bucket.Bucket) (object, error) {
	body, err := bkt.Get(ctx, Key)
	if errors.Is(err, bucket.ErrNotFound) {
		return object{}, nil
	}
	if err != nil {
		return object{}, err
	}
	data, err := io.ReadAll(io.LimitReader(body, maxObjectBytes))
	if err := errors.Join(err, body.Close()); err != nil {
		return object{}, fmt.Errorf("read %s: %w", Key, err)
	}
	return decode(data)
}

// Create gives a bucket a random unique ID, stores it in the bucket and returns it. If the bucket
// already has an ID, Create returns that ID. A new bucket is finalized at the given format level.
func Create(ctx context.Context, bkt bucket.Bucket, level int, now time.Time) (string, error) {
	id := rand.Text()
	putErr := bkt.PutIfAbsent(ctx, Key, encode(object{ID: id, CreatedAt: now.UnixMilli(), FormatLevel: level}))
	if putErr == nil {
		return id, nil
	}
	// The put may have succeeded despite the error, or another process may have been first. Read
	// the object to find out.
	found, err := Find(ctx, bkt)
	if err == nil && found == "" {
		return "", putErr
	}
	if err != nil {
		return "", errors.Join(putErr, err)
	}
	return found, nil
}

// Copy copies the object that holds a bucket's unique ID from src to dst, so that dst can replace
// src. If dst already has an ID, it keeps that ID. The "from" result is the ID of src, and "to" is
// the ID of dst after the call. Each is empty if that bucket has no ID.
//
// If both have the same ID, dst also receives the format level of src, because it now holds the same data.
func Copy(ctx context.Context, src, dst bucket.Bucket) (from, to string, err error) {
	o, err := find(ctx, src)
	if err != nil {
		return "", "", fmt.Errorf("source bucket: %w", err)
	}
	if o.ID == "" {
		to, err = Find(ctx, dst)
		return "", to, err
	}
	putErr := dst.PutIfAbsent(ctx, Key, encode(o))
	if to, err = Find(ctx, dst); err != nil || to == "" {
		return o.ID, "", fmt.Errorf("destination bucket: %w", errors.Join(putErr, err))
	}
	if to == o.ID {
		err = raiseLevel(ctx, dst, o.FormatLevel)
	}
	return o.ID, to, err
}
