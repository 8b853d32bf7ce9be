package ingesterapi

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// maxSeries and maxSamples are upper bounds for the numbers of series and samples in one encoded
// Batch.
const maxSeries, maxSamples = MaxSectionBytes / 2, MaxSectionBytes

// Part extracts the result for the series b.Series[from:to] from r, the result of pushing the whole
// batch b. Indexes in the returned result are relative to that subslice.
//
// The returned result shares memory with r. Part also modifies r.Refs and r.Exemplars.
func (r *PushResult) Part(b *Batch, from, to int) PushResult {
	floats, histograms, exemplars := b.Start(from)
	endFloats, endHistograms, endExemplars := b.Start(to)
	p := PushResult{
		TSDBEpoch: r.TSDBEpoch, Floats: endFloats - floats, Histograms: endHistograms - histograms,
		Exemplars: min(r.Exemplars, endExemplars-exemplars), LastDeletion: r.LastDeletion,
	}
	// r counts stored exemplars only for the whole batch, so subtract those attributed to this
	// subset.
	r.Exemplars -= p.Exemplars

	for i := from; i < to; i++ {
		// Only series that were sent with labels get a reference in the result.
		if b.Series[i].Ref != 0 {
			r.Refs[i] = 0
		} else {
			p.Refs = r.Refs[from:to]
		}
	}

	for _, i := range r.Stale {
		if i >= from && i < to {
			p.Stale = append(p.Stale, i-from)
			f, h, _ := b.Start(i)
			p.Floats -= b.Series[i].FloatsEnd - f
			p.Histograms -= b.Series[i].HistogramsEnd - h
		}
	}

	for _, w := range r.Warnings {
		if w.Series >= from && w.Series < to {
			p.Warnings = AddWarning(p.Warnings, Warning{w.Series - from, w.Reason})
		}
	}

	for _, f := range r.Rejected {
		if f.Series < from || f.Series >= to {
			continue
		}
		p.Floats -= f.Floats
		p.Histograms -= f.Histograms
		f.Series -= from
		f.Samples = slices.Clone(f.Samples)
		for n, sample := range f.Samples {
			if sample >= 0 {
				f.Samples[n] -= int32(floats)
			} else {
				f.Samples[n] += int32(histograms)
			}
		}
		p.Rejected = append(p.Rejected, f)
	}
	return p
}

// repeatedDetail replaces the Detail of an encoded rejection if it equals that of the previous one.
// A series limit can reject thousands of series in a batch with the same long text.
const repeatedDetail = "\x00"

// AppendResult appends the wire encoding of r to dst. Rejections and warnings are rarely
// present, so they are simply encoded with package gob.
func AppendResult(dst []byte, r *PushResult) ([]byte, error) {
	dst = binary.LittleEndian.AppendUint64(dst, r.TSDBEpoch)
	dst = binary.AppendVarint(dst, r.LastDeletion)
	for _, n := range [...]int{r.Floats, r.Histograms, r.Exemplars, len(r.Refs)} {
		dst = binary.AppendUvarint(dst, uint64(n))
	}

	before := -1
	for i, ref := range r.Refs {
		if ref != 0 {
			dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(i-before)), ref)
			before = i
		}
	}
	dst = append(dst, 0) // Terminate the list of references.

	dst = appendList(dst, r.Stale, func(dst []byte, i int) []byte { return binary.AppendUvarint(dst, uint64(i)) })
	if len(r.Rejected)+len(r.Warnings) == 0 {
		return dst, nil
	}

	rejected := slices.Clone(r.Rejected)
	for i := 1; i < len(rejected); i++ {
		if r.Rejected[i].Detail == r.Rejected[i-1].Detail {
			rejected[i].Detail = repeatedDetail
		}
	}
	w := bytes.NewBuffer(dst)
	encoder := gob.NewEncoder(w)
	err := encoder.Encode(rejected)
	if err == nil && len(r.Warnings) > 0 {
		err = encoder.Encode(r.Warnings)
	}
	return w.Bytes(), err
}

// DecodeResult decodes data written by AppendResult into r, reusing the slices of r. Corrupt input
// cannot cause huge allocations: r.Refs is limited to the maximum number of series in a batch, and
// all other allocations are bounded by the length of data.
func DecodeResult(data []byte, r *PushResult) error {
	r.Reset()
	d := rpcframe.NewDecoder(data)
	if epoch := d.Bytes(8); epoch != nil {
		r.TSDBEpoch = binary.LittleEndian.Uint64(epoch)
	}
	r.LastDeletion = d.Varint()
	r.Floats, r.Histograms, r.Exemplars = d.Number(maxSamples), d.Number(maxSamples), d.Number(maxSamples)

	n := d.Number(maxSeries)
	r.Refs = slices.Grow(r.Refs, n)[:n]
	clear(r.Refs)
	for at, step := -1, d.Number(n); step > 0; step = d.Number(n) {
		if at += step; at >= n {
			d.Fail()
			break
		}
		r.Refs[at] = d.Uvarint()
	}

	for range d.Number(len(d.Rest())) {
		r.Stale = append(r.Stale, d.Number(maxSeries))
	}

	err := d.Err()
	if err == nil && d.More() {
		r.Rejected = nil // gob does not reset fields that are absent from the input.
		rest := bytes.NewReader(d.Rest())
		decoder := gob.NewDecoder(rest)
		if err = decoder.Decode(&r.Rejected); err == nil && rest.Len() > 0 {
			err = decoder.Decode(&r.Warnings)
		}
	}
	if err != nil {
		r.Reset()
		return fmt.Errorf("decode push result: %w", err)
	}

	for i := 1; i < len(r.Rejected); i++ {
		if r.Rejected[i].Detail == repeatedDetail {
			r.Rejected[i].Detail = r.Rejected[i-1].Detail
		}
	}
	return nil
}
