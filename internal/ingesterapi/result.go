package ingesterapi

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/internal/rpcframe"
)

// maxSeries is more than the series of any section, and maxSamples more than the samples.
const maxSeries, maxSamples = MaxSectionBytes / 2, MaxSectionBytes

// Part returns what r, the verdict on b, says of the series from one index to before another, with the indexes of that part. It
// shares memory with r, and takes the references of series out of it that came by reference. Of the exemplars, which are counted
// for all of b, the part gets what it can have, and r keeps the rest.
func (r *PushResult) Part(b *Batch, from, to int) PushResult {
	floats, histograms, exemplars := b.Start(from)
	endFloats, endHistograms, endExemplars := b.Start(to)
	p := PushResult{
		TSDBEpoch: r.TSDBEpoch, Floats: endFloats - floats, Histograms: endHistograms - histograms,
		Exemplars: min(r.Exemplars, endExemplars-exemplars),
	}
	r.Exemplars -= p.Exemplars
	for i := from; i < to; i++ {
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
	for _, f := range r.Refused {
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
		p.Refused = append(p.Refused, f)
	}
	return p
}

// AppendResult appends r. Refused samples are rare, and described as package gob does.
func AppendResult(dst []byte, r *PushResult) ([]byte, error) {
	dst = binary.LittleEndian.AppendUint64(dst, r.TSDBEpoch)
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
	dst = append(dst, 0) // no further reference
	dst = appendList(dst, r.Stale, func(dst []byte, i int) []byte { return binary.AppendUvarint(dst, uint64(i)) })
	if len(r.Refused) == 0 {
		return dst, nil
	}
	w := bytes.NewBuffer(dst)
	err := gob.NewEncoder(w).Encode(r.Refused)
	return w.Bytes(), err
}

// DecodeResult reads what AppendResult wrote into r, whose memory is used again. What it allocates is bounded by the length of
// data, but for Refs, of which there are at most as many as a section can have series.
func DecodeResult(data []byte, r *PushResult) error {
	r.Reset()
	d := rpcframe.NewDecoder(data)
	if epoch := d.Bytes(8); epoch != nil {
		r.TSDBEpoch = binary.LittleEndian.Uint64(epoch)
	}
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
		r.Refused = nil // gob leaves fields alone that it has no value for
		err = gob.NewDecoder(bytes.NewReader(d.Rest())).Decode(&r.Refused)
	}
	if err != nil {
		r.Reset()
		return fmt.Errorf("push answer: %w", err)
	}
	return nil
}
