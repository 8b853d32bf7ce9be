package rpc

import (
	"encoding/binary"
	"math"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
)

// These flags are the first byte of a binary request.
const (
	flagDigestOnly = 1 << iota
	flagHints
	allFlags = 1<<iota - 1
)

// binary returns the binary encoding of a request of Plan or Select. Every query sends these requests, and
// JSON would take a twentieth of its CPU time. The encoding omits the fields of the other methods, and the
// hints that a TSDB ignores. See the read protocol of package seriesrpc for the layout.
func (r *readRequest) binary() seriesrpc.BinaryRequest {
	var flags byte
	if r.Digest.Only {
		flags |= flagDigestOnly
	}
	if r.SelectHints != nil {
		flags |= flagHints
	}

	b := append(make([]byte, 0, 256), flags)
	for _, v := range [...]uint64{r.Pinned.Version, r.Digest.Key, uint64(r.Digest.Partitions)} {
		b = binary.AppendUvarint(b, v)
	}
	for _, v := range [...]int64{r.Pinned.Cut, r.MinTime, r.MaxTime} {
		b = binary.AppendVarint(b, v)
	}
	b = rpcframe.AppendText(b, r.Pinned.Deletions)
	if h := r.SelectHints; h != nil {
		for _, v := range [...]int64{h.Start, h.End, h.Step, int64(h.Limit)} {
			b = binary.AppendVarint(b, v)
		}
		b = rpcframe.AppendText(binary.AppendUvarint(binary.AppendUvarint(b, h.ShardCount), h.ShardIndex), h.Func)
	}

	b = binary.AppendUvarint(b, uint64(len(r.Matchers)))
	for _, set := range r.Matchers {
		b = binary.AppendUvarint(b, uint64(len(set)))
		for _, m := range set {
			b = rpcframe.AppendText(rpcframe.AppendText(append(b, byte(m.Type)), string(m.Name)), string(m.Value))
		}
	}
	return b
}

// UnmarshalBinary implements encoding.BinaryUnmarshaler for the result of readRequest.binary. The matchers
// share memory with data.
func (r *readRequest) UnmarshalBinary(data []byte) error {
	d := rpcframe.NewDecoder(data)
	flags := d.Number(allFlags)
	*r = readRequest{Pinned: ingesterapi.PinnedManifest{Version: d.Uvarint()}}
	r.Digest = ingesterapi.DigestRequest{
		Key: d.Uvarint(), Partitions: ingesterapi.Partitions(d.Uvarint()), Only: flags&flagDigestOnly != 0,
	}
	r.Pinned.Cut, r.MinTime, r.MaxTime = d.Varint(), d.Varint(), d.Varint()
	r.Pinned.Deletions = d.Text()
	if flags&flagHints != 0 {
		r.SelectHints = &storage.SelectHints{
			Start: d.Varint(), End: d.Varint(), Step: d.Varint(), Limit: int(d.Varint()),
			ShardCount: d.Uvarint(), ShardIndex: d.Uvarint(), Func: d.Text(),
		}
	}

	text := func() []byte { return d.Bytes(d.Number(math.MaxInt32)) }
	for range d.Number(1) { // Only an exemplar query has several sets.
		set := []ingesterapi.Matcher{}
		for n := d.Number(len(d.Rest())); n > 0 && d.Err() == nil; n-- {
			set = append(set, ingesterapi.Matcher{Type: labels.MatchType(d.Byte()), Name: text(), Value: text()})
		}
		r.Matchers = append(r.Matchers, set)
	}
	if d.More() {
		d.Fail()
	}
	return d.Err()
}
