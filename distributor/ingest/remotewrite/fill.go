package remotewrite

import (
	"cmp"
	"fmt"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/prompb"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// The functions in this file build a Request from data that does not arrive through remote write.
// The Request gets the same layout as a decoded remote write 1.0 body.

// CopyToBuf appends b, which holds encoded labels or a string, to r.Buf and returns its position
// there. It counts the bytes against the request's memory limit.
func CopyToBuf[T string | []byte](r *Request, b T) (Span, error) {
	from := len(r.Buf)
	if len(b) > MaxBody-from {
		return Span{}, malformed(from, "request exceeds the maximum addressable size of the decoder's buffer")
	}
	if err := r.Charge(len(b)); err != nil {
		return Span{}, err
	}
	r.Buf = append(r.Buf, b...)
	return Span{uint32(from), uint32(len(r.Buf))}, nil
}

// AddFloat appends a float sample to the current series, which the next call of EndSeries
// completes.
func (r *Request) AddFloat(s ingesterapi.Float) error {
	r.Batch.Floats = append(r.Batch.Floats, s)
	r.Batch.HasOrigins = r.Batch.HasOrigins || s.Origin != 0
	return r.Charge(costFloat)
}

// AddHistogram appends a native histogram to the current series, which the next call of EndSeries
// completes. The request takes ownership of the histogram, so the caller must not modify it
// afterwards.
func (r *Request) AddHistogram(h ingesterapi.Histogram) error {
	r.Batch.Histograms = append(r.Batch.Histograms, h)
	r.Batch.HasOrigins = r.Batch.HasOrigins || h.Origin != 0
	return r.Charge(h.Bytes())
}

// AddExemplar appends an exemplar to the current series, which the next call of EndSeries
// completes.
func (r *Request) AddExemplar(e Exemplar) error {
	r.Exemplars = append(r.Exemplars, e)
	return r.Charge(costExemplar)
}

// EndSeries completes a series with the labels in lset. The series contains the samples and
// exemplars that were added since the previous call.
func (r *Request) EndSeries(lset Span) error {
	r.Labels = append(r.Labels, lset)
	r.Batch.Series = append(r.Batch.Series, ingesterapi.Series{
		FloatsEnd:     len(r.Batch.Floats),
		HistogramsEnd: len(r.Batch.Histograms),
		ExemplarsEnd:  len(r.Exemplars),
	})
	return r.Charge(costSeries)
}

// AddMetadata appends the metadata of a metric family.
func (r *Request) AddMetadata(m Metadata) error {
	r.Metadata = append(r.Metadata, m)
	return r.Charge(costMetadata)
}

// AddFamily is like AddMetadata, but copies the strings to r.Buf itself.
func (r *Request) AddFamily(name string, m metadata.Metadata) error {
	var spans [3]Span
	for i, text := range [...]string{name, m.Help, m.Unit} {
		var err error
		if spans[i], err = CopyToBuf(r, text); err != nil {
			return err
		}
	}
	return r.AddMetadata(Metadata{int32(prompb.FromMetadataType(m.Type)), spans[0], spans[1], spans[2]})
}

// Sample is a sample with the labels of its series. It is a native histogram if H or FH is set.
type Sample struct {
	Labels labels.Labels
	// ST is the start timestamp, or 0 if it is unknown. ST and T are in milliseconds since the Unix epoch.
	ST, T  int64
	V      float64
	H      *histogram.Histogram
	FH     *histogram.FloatHistogram
	Origin ingesterapi.Origin
	// Exemplars without a timestamp get the timestamp T.
	Exemplars []exemplar.Exemplar
}

// AddSample appends a series with one sample. The request takes ownership of the histogram, and
// copies everything else.
func (r *Request) AddSample(s *Sample) error {
	r.scratch.Set(s.Labels)
	return r.AddEncoded(r.scratch, s)
}

// AddEncoded is like AddSample, but uses the given labels instead of s.Labels.
func (r *Request) AddEncoded(encoded EncodedLabels, s *Sample) error {
	lset, err := CopyToBuf(r, []byte(encoded))
	if err != nil {
		return err
	}
	for _, e := range s.Exemplars {
		if !e.HasTs {
			e.Ts = s.T
		}
		r.scratch.Set(e.Labels)
		span, err := CopyToBuf(r, []byte(r.scratch))
		if err == nil {
			err = r.AddExemplar(Exemplar{T: e.Ts, V: e.Value, Labels: span})
		}
		if err != nil {
			return err
		}
	}

	if s.H != nil || s.FH != nil {
		err = r.AddHistogram(ingesterapi.Histogram{ST: s.ST, T: s.T, H: s.H, FH: s.FH, Origin: s.Origin})
	} else {
		err = r.AddFloat(ingesterapi.Float{ST: s.ST, T: s.T, V: s.V, Origin: s.Origin})
	}
	if err != nil {
		return err
	}
	return r.EndSeries(lset)
}

// Skipped counts the input that a converter has rejected for one reason.
type Skipped struct {
	Reason  ingesterapi.Reason
	Samples int
	// Example describes the first rejected input and its problem.
	Example string
}

// Reject records that a converter has left out some samples because they can never be stored. The
// distributor reports and counts them like the samples that it rejects itself. The example is kept
// only for the first call with each reason.
func (r *Request) Reject(reason ingesterapi.Reason, samples int, example string) {
	for i := range r.Skipped {
		if r.Skipped[i].Reason == reason {
			r.Skipped[i].Samples += samples
			return
		}
	}
	r.Skipped = append(r.Skipped, Skipped{reason, samples, example})
}

// Warning describes input that was accepted, but is not stored as the client may expect.
type Warning struct {
	// Reason is a constant, because it becomes the value of a metric label.
	Reason string
	Text   string
}

// Warn records a warning. It calls text only for the first warning with each reason.
func (r *Request) Warn(reason string, text func() string) {
	for _, w := range r.Warnings {
		if w.Reason == reason {
			return
		}
	}
	r.Warnings = append(r.Warnings, Warning{reason, text()})
}

// WarnMerged records that several streams become one series. The callback describes that series.
func (r *Request) WarnMerged(series func() string) {
	r.Warn(ingesterapi.WarningMergedStreams, func() string {
		return fmt.Sprintf("several streams are translated to the series %.300s; %s", series(),
			cmp.Or(r.MergeAdvice, "another protocol also writes it, so give each sender its own labels"))
	})
}
