package seriesrpc

import (
	"encoding/binary"
	"math"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Opened is the header that a server sends at the start of every response.
type Opened struct {
	// Sets is the number of series sets in the response.
	Sets int `json:"sets,omitempty"`
	// Reading is true if the server accepted command.ReadAhead. The chunks of all series then follow
	// the last series, without a seek command.
	Reading bool `json:"reading,omitempty"`
	// Held describes the data that an ingester holds. Only ingesters set it.
	Held ingesterapi.Coverage `json:"held"`
	// Digest is ingesterapi.Selection.Digest. Only the response to a BinaryRequest can have one.
	Digest *ingesterapi.Digest `json:"-"`
}

// These flags are the first byte of the binary encoding of Opened.
const (
	flagReading = 1 << iota
	flagStored  // Held.Stored is not nil.
	flagDigest
	flagSums
	allFlags = 1<<iota - 1
)

// appendBinary appends the content of a frame of type frameOpenedBinary. See docs/protocol.md for the layout.
func (o *Opened) appendBinary(b []byte) []byte {
	var flags byte
	if o.Reading {
		flags |= flagReading
	}
	if o.Held.Stored != nil {
		flags |= flagStored
	}
	if o.Digest != nil {
		flags |= flagDigest
	}
	if o.Held.Sums != nil {
		flags |= flagSums
	}

	h := &o.Held
	b = binary.AppendVarint(binary.AppendUvarint(append(b, flags), uint64(o.Sets)), h.Floor)
	for _, v := range [...]uint64{
		h.DeletedVersion, h.NewestVersion, h.RecordEpoch, h.Generation, h.Departures, h.Life,
	} {
		b = binary.AppendUvarint(b, v)
	}
	if h.Stored != nil {
		b = appendCommitCounts(b, h.Stored)
	}
	if o.Digest != nil {
		b = appendDigest(b, o.Digest)
	}
	if h.Sums != nil {
		b = appendSums(b, h.Sums)
	}
	return b
}

// decodeOpened is the counterpart of Opened.appendBinary.
func decodeOpened(data []byte) (Opened, error) {
	d := rpcframe.NewDecoder(data)
	flags := d.Number(allFlags)
	o := Opened{Reading: flags&flagReading != 0, Sets: d.Number(math.MaxInt32)}
	o.Held = ingesterapi.Coverage{
		Floor: d.Varint(), DeletedVersion: d.Uvarint(), NewestVersion: d.Uvarint(), RecordEpoch: d.Uvarint(),
		Generation: d.Uvarint(), Departures: d.Uvarint(), Life: d.Uvarint(),
	}
	if flags&flagStored != 0 {
		o.Held.Stored = decodeCommitCounts(&d)
	}
	if flags&flagDigest != 0 {
		o.Digest = decodeDigest(&d)
	}
	if flags&flagSums != 0 {
		o.Held.Sums = decodeSums(&d)
	}
	if d.More() {
		d.Fail()
	}
	return o, d.Err()
}

func appendCommitCounts(b []byte, all []ingesterapi.CommitCounts) []byte {
	b = binary.AppendUvarint(b, uint64(len(all)))
	for _, c := range all {
		b = binary.AppendVarint(binary.AppendUvarint(b, c.Life), c.From)
		b = binary.AppendUvarint(b, uint64(len(c.Counts)))
		for _, n := range c.Counts {
			b = binary.AppendUvarint(b, uint64(n))
		}
	}
	return b
}

func decodeCommitCounts(d *rpcframe.Decoder) []ingesterapi.CommitCounts {
	all := []ingesterapi.CommitCounts{}
	for n := d.Number(len(d.Rest())); n > 0 && d.Err() == nil; n-- {
		c := ingesterapi.CommitCounts{Life: d.Uvarint(), From: d.Varint()}
		c.Counts = make([]uint32, d.Number(len(d.Rest())))
		for i := range c.Counts {
			c.Counts[i] = uint32(d.Uvarint())
		}
		all = append(all, c)
	}
	return all
}

// appendDigest omits the sums that are 0, because most selections have fewer series than partitions.
func appendDigest(b []byte, digest *ingesterapi.Digest) []byte {
	b = binary.AppendUvarint(b, uint64(digest.Differing(&ingesterapi.Digest{})))
	for _, sum := range digest {
		if sum != 0 {
			b = binary.LittleEndian.AppendUint64(b, sum)
		}
	}
	return b
}

func decodeDigest(d *rpcframe.Decoder) *ingesterapi.Digest {
	var digest ingesterapi.Digest
	sent := ingesterapi.Partitions(d.Uvarint())
	for i := range digest {
		if sent.Has(i) {
			digest[i] = decodeSum(d)
		}
	}
	return &digest
}

func appendSums(b []byte, sums *ingesterapi.SampleSums) []byte {
	b = binary.AppendUvarint(binary.AppendVarint(b, sums.From), uint64(len(sums.Intervals)))
	for _, i := range sums.Intervals {
		b = binary.LittleEndian.AppendUint64(binary.AppendVarint(b, i.Interval), i.Sum)
	}
	return b
}

func decodeSums(d *rpcframe.Decoder) *ingesterapi.SampleSums {
	sums := &ingesterapi.SampleSums{From: d.Varint()}
	sums.Intervals = make([]ingesterapi.IntervalSum, d.Number(len(d.Rest())/8))
	for i := range sums.Intervals {
		sums.Intervals[i] = ingesterapi.IntervalSum{Interval: d.Varint(), Sum: decodeSum(d)}
	}
	return sums
}

func decodeSum(d *rpcframe.Decoder) uint64 {
	if sum := d.Bytes(8); d.Err() == nil {
		return binary.LittleEndian.Uint64(sum)
	}
	return 0
}
