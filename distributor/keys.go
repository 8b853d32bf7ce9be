package distributor

import (
	"encoding/binary"
	"hash/maphash"
	"math/bits"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// hasher computes the keys of the distributor's series cache by hashing the labels of a series. Its
// seeds are random per process, so that an attacker cannot construct collisions. Remote write 1.0
// and 2.0 use separate seeds, so that their keys are independent.
type hasher struct {
	labels       [2]maphash.Seed // raw label bytes in remote write 1.0
	symbols      [2]maphash.Seed // one symbol in remote write 2.0
	refs         [2]maphash.Seed // the sequence of a series' symbol hashes in remote write 2.0
	positionKeys [maxRefs][4]uint64
}

func newHasher() *hasher {
	pair := func() [2]maphash.Seed { return [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()} }
	h := &hasher{labels: pair(), symbols: pair(), refs: pair()}
	for i := range h.positionKeys {
		for j := range h.positionKeys[i] {
			h.positionKeys[i][j] = maphash.Comparable(h.refs[0], [2]int{i, j})
		}
	}
	return h
}

func hash(seeds *[2]maphash.Seed, b []byte) key {
	return key{maphash.Bytes(seeds[0], b), maphash.Bytes(seeds[1], b)}
}

// notEmpty returns k, or a fixed nonzero key if k is zero. The zero key is reserved for empty cache
// slots.
func (k key) notEmpty() key {
	if k == (key{}) {
		k.lo = 1
	}
	return k
}

// labelKeys hashes the encoded labels of each series in a remote write 1.0 request, and appends the
// hashes to dst. The hashes serve as keys for the distributor's series cache. labelKeys is on the
// hot path.
func (h *hasher) labelKeys(dst []key, r *remotewrite.Request) []key {
	for _, s := range r.Labels {
		dst = append(dst, hash(&h.labels, r.Buf[s.From:s.To]).notEmpty())
	}
	return dst
}

// Equal labels can name different series, depending on the kind of write. These masks keep their keys apart.
const (
	ruleKeyMask      = 1 << 63 // Rule results are not relabeled, and keep their HA replica label.
	keepLabelKeyMask = 1 << 62 // See Upload.KeepLabel.
)

// separateKeys changes the keys so that they differ from those of writes with another mask.
func separateKeys(keys []key, mask uint64) {
	for i, k := range keys {
		keys[i] = key{k.hi, k.lo ^ mask}.notEmpty()
	}
}

// symbolHashes appends the hash of each symbol in a remote write 2.0 request to dst. Each symbol is
// hashed once per request, regardless of how many series use it.
func (h *hasher) symbolHashes(dst []key, r *remotewrite.Request) []key {
	for _, s := range r.Symbols {
		dst = append(dst, hash(&h.symbols, r.Buf[s.From:s.To]))
	}
	return dst
}

// maxRefs is the size of the batches in which refKey hashes the labels of a remote write 2.0
// series. It counts symbol references, two per label, so one batch covers 32 labels.
const maxRefs = 64

// refKeys computes a cache key for each series in a remote write 2.0 request, and appends the keys
// to dst. The "symbols" argument holds the 128-bit hash of each string in the request's symbol
// table. A series that refers to a nonexistent symbol gets the zero key.
func (h *hasher) refKeys(dst []key, r *remotewrite.Request, symbols []key) []key {
	// This is a hot path. A key combines the hashes of the series' label names and values, in
	// order, which takes a third of the time of hashing the label bytes. The algorithm is the NH
	// hash of UMAC (J. Black et al., CRYPTO 1999): each half of the key is a sum of products with
	// random numbers that differ per position. Two keys collide with a probability of 2^-128.
	for _, s := range r.Labels {
		dst = append(dst, h.refKey(r.Refs[s.From:s.To], symbols))
	}
	return dst
}

// refKey returns the series cache key for one series of a remote write 2.0 request. refs holds the
// series' labels as indexes into the request's symbol table, and symbols holds the hash of each
// symbol. See refKeys for the hash function.
func (h *hasher) refKey(refs []uint32, symbols []key) key {
	var previous key // the key of the preceding rounds
	for {
		n := min(len(refs), maxRefs)
		var ahi, alo, bhi, blo uint64 // the two 128-bit sums, as scalars so that they stay in registers
		for i, ref := range refs[:n] {
			if uint64(ref) >= uint64(len(symbols)) {
				return key{}
			}
			x, k := symbols[ref], &h.positionKeys[i]
			var carry uint64
			hi, lo := bits.Mul64(x.hi+k[0], x.lo+k[1])
			alo, carry = bits.Add64(alo, lo, 0)
			ahi, _ = bits.Add64(ahi, hi, carry)
			hi, lo = bits.Mul64(x.hi+k[2], x.lo+k[3])
			blo, carry = bits.Add64(blo, lo, 0)
			bhi, _ = bits.Add64(bhi, hi, carry)
		}

		s := [...]uint64{ahi, alo, bhi, blo, uint64(len(refs)), previous.hi, previous.lo}
		var b [len(s) * 8]byte
		for i, v := range s {
			binary.LittleEndian.PutUint64(b[8*i:], v)
		}
		k := hash(&h.refs, b[:]).notEmpty()
		if refs = refs[n:]; len(refs) == 0 {
			return k
		}
		previous = k
	}
}

// metadataHash returns a short hash of a series' metadata. It returns 0 if the series has no
// metadata or its symbol references are invalid. 32 bits are enough, because the hash is only used
// to avoid pushing unchanged metadata again.
func metadataHash(m remotewrite.SeriesMetadata, symbols []key) uint32 {
	validRefs := int64(m.Help) < int64(len(symbols)) && int64(m.Unit) < int64(len(symbols))
	if m == (remotewrite.SeriesMetadata{}) || !validRefs {
		return 0
	}
	const odd = 0x9e3779b97f4a7c15 // 2^64 / golden ratio, the usual multiplier to spread bits
	x := (symbols[m.Help].hi*odd + symbols[m.Unit].lo) * odd
	return uint32((x+uint64(m.Type))*odd>>32) | 1
}
