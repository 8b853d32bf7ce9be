package bucket

import (
	"cmp"
	"context"
	"crypto/md5"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/duramendb/duramen/internal/errkind"
)

var (
	// ErrUnconfirmed means that a response of the object store disagrees with another response. The caller must
	// not conclude that the object is corrupt or missing.
	ErrUnconfirmed = errkind.New(errkind.Unavailable, "reads from the bucket are inconsistent")

	// ErrChecksum means that all reads agree, but differ from the checksum that the object store recorded at the
	// upload. The fault is either in the store or in every transfer. It wraps ErrUnconfirmed.
	ErrChecksum = fmt.Errorf("%w: the data does not match the object store's checksum", ErrUnconfirmed)
)

// Read describes the bytes that a caller has received from an object.
type Read struct {
	Offset, Length int64
	CRC            uint32 // CRC-32 with the IEEE polynomial
}

// ReadConfirmed returns a small object after ConfirmRead or ConfirmAbsent has checked the response. Use it for
// objects without their own checksum. An object that exceeds limit is truncated and not confirmed.
func ReadConfirmed(ctx context.Context, b Bucket, key string, limit int64) ([]byte, error) {
	body, err := b.Get(ctx, key)
	if errors.Is(err, ErrNotFound) {
		return nil, cmp.Or(ConfirmAbsent(ctx, b, key), err)
	}
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(body, limit))
	if err = errors.Join(err, body.Close()); err == nil && int64(len(data)) < limit {
		err = ConfirmRead(ctx, b, key, data)
	}
	if err != nil {
		return nil, err
	}
	return data, nil
}

// ConfirmAbsent returns ErrUnconfirmed if an object exists, although a listing or a read did not find it.
func ConfirmAbsent(ctx context.Context, b Bucket, key string) error {
	_, err := b.Stat(ctx, key)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("%w: %s was reported as missing, but exists", ErrUnconfirmed, key))
}

// ConfirmRead returns ErrUnconfirmed unless data is the whole content of an object. It needs one request if
// data matches the object store's checksum.
func ConfirmRead(ctx context.Context, b Bucket, key string, data []byte) error {
	o, err := b.Stat(ctx, key)
	switch {
	case err != nil:
		return err
	case o.Size != int64(len(data)):
		return fmt.Errorf("%w: received %d of %d bytes of %s", ErrUnconfirmed, len(data), o.Size, key)
	case o.MD5 == md5Of(data):
		return nil
	}
	return ConfirmReads(ctx, b, o, []Read{{Length: o.Size, CRC: crc32.ChecksumIEEE(data)}})
}

// ConfirmReads reads an object again, and returns ErrUnconfirmed unless the content matches the earlier reads
// and o.MD5. The argument o must be a result of Stat.
//
// It requests ranges that no other reader uses. A fault at a fixed position of each response then affects other
// bytes of the object. Only o.MD5 reveals a fault that always changes the same bytes of the object.
func ConfirmReads(ctx context.Context, b Bucket, o Object, reads []Read) error {
	matcher := &readMatcher{waiting: slices.Clone(reads)}
	slices.SortFunc(matcher.waiting, func(a, b Read) int { return cmp.Compare(a.Offset, b.Offset) })
	sum, start := md5.New(), int64(0)
	for _, end := range []int64{min(1, o.Size), o.Size / 3, o.Size - 1, o.Size} {
		if end <= start {
			continue
		}
		body, err := b.GetRange(ctx, o.Key, start, end-start)
		if err != nil {
			return err
		}
		_, err = io.Copy(io.MultiWriter(sum, matcher), io.LimitReader(body, end-start))
		if err := errors.Join(err, body.Close()); err != nil {
			return err
		}
		start = end
	}

	incomplete := matcher.position != o.Size || o.Size > 0 && len(matcher.waiting)+len(matcher.open) > 0
	switch {
	case incomplete || matcher.differs:
		return fmt.Errorf("%w: two reads of %s returned different data", ErrUnconfirmed, o.Key)
	case o.MD5 != "" && o.MD5 != hex.EncodeToString(sum.Sum(nil)):
		return fmt.Errorf("read %s: %w", o.Key, ErrChecksum)
	}
	return nil
}

// readMatcher is a writer that receives a whole object, and compares it with earlier reads.
type readMatcher struct {
	waiting  []Read // sorted by offset
	open     []openRead
	position int64
	differs  bool
}

// openRead is a Read of which a readMatcher has received a part.
type openRead struct {
	Read
	partialCRC uint32
}

func (m *readMatcher) Write(p []byte) (int, error) {
	start, end := m.position, m.position+int64(len(p))
	for len(m.waiting) > 0 && m.waiting[0].Offset < end {
		m.open = append(m.open, openRead{Read: m.waiting[0]})
		m.waiting = m.waiting[1:]
	}
	stillOpen := m.open[:0]
	for _, r := range m.open {
		part := p[max(r.Offset, start)-start : min(r.Offset+r.Length, end)-start]
		r.partialCRC = crc32.Update(r.partialCRC, crc32.IEEETable, part)
		if r.Offset+r.Length > end {
			stillOpen = append(stillOpen, r)
		} else if r.partialCRC != r.CRC {
			m.differs = true
		}
	}
	m.open, m.position = stillOpen, end
	return len(p), nil
}

func md5Of(data []byte) string { return fmt.Sprintf("%x", md5.Sum(data)) }
