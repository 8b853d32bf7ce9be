package api

import (
	"bytes"
	"context"
	"slices"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// listField is the number of the only field of prompb.ReadResponse and of prompb.QueryResult.
const listField = 1

// samplesResponse builds the response to a remote read that is not streamed. It encodes each series as it reads it.
type samplesResponse struct {
	api       *API
	memory    *engine.SampleBudget
	remaining int // samples until the limit, which applies to all queries together

	body   bytes.Buffer
	series prompb.TimeSeries // reused
	it     chunkenc.Iterator // reused
}

// sendSamples builds one message with the samples of all queries in memory, and sends it.
func (a *API) sendSamples(ctx context.Context, state *engine.Query, out *readResponse, queries []*prompb.Query) error {
	r := &samplesResponse{api: a, memory: state.NewSampleBudget(), remaining: a.opts.RemoteReadSampleLimit}
	var body []byte
	for _, query := range queries {
		r.body.Reset()
		if err := r.addQuery(ctx, state, query); err != nil {
			return err
		}
		body = protowire.AppendBytes(protowire.AppendTag(body, listField, protowire.BytesType), r.body.Bytes())
	}

	size := snappy.MaxEncodedLen(len(body))
	if size < 0 {
		return errkind.New(errkind.Invalid,
			"the response has %d bytes, which exceeds the maximum size for snappy; request less data or use "+
				"streamed chunks", len(body))
	}
	r.body.Reset()
	return out.sendWhole("application/x-protobuf", "snappy", snappy.Encode(r.body.Bytes()[:r.body.Cap()], body))
}

// addQuery runs one query, and appends the fields of its prompb.QueryResult to r.body.
func (r *samplesResponse) addQuery(ctx context.Context, state *engine.Query, query *prompb.Query) error {
	s, err := parseSelection(query)
	if err != nil {
		return err
	}
	if state.RecordSelector(ctx, s.matchers); s.mint > s.maxt {
		return nil
	}

	querier := state.NewQuerier(s.mint, s.maxt)
	defer r.api.closeQuerier(ctx, querier)
	set := r.memory.Watch(ctx, querier.Select(ctx, false, s.hints, s.matchers...))
	defer func() { r.api.logWarnings(ctx, "read", set.Warnings()) }()
	for set.Next() {
		if err := r.read(set.At()); err != nil {
			return err
		}
		// All samples of the series may be deleted.
		empty := len(r.series.Samples)+len(r.series.Histograms) == 0
		if empty && querier.HasDeletions() && !tiered.ListsSeries(s.hints) {
			continue
		}

		size := r.series.Size()
		r.body.Grow(protowire.SizeTag(listField) + protowire.SizeBytes(size))
		field := protowire.AppendTag(r.body.AvailableBuffer(), listField, protowire.BytesType)
		field = protowire.AppendVarint(field, uint64(size)) //nolint:gosec // A size is not negative.
		field = slices.Grow(field, size)[:len(field)+size]
		if _, err := r.series.MarshalToSizedBuffer(field); err != nil {
			return err
		}
		r.body.Write(field)
	}
	return set.Err()
}

// read sets r.series to the labels and samples of s.
func (r *samplesResponse) read(s storage.Series) error {
	ts := &r.series
	ts.Labels, ts.Samples, ts.Histograms = prompb.FromLabels(s.Labels(), ts.Labels), ts.Samples[:0], ts.Histograms[:0]
	r.it = s.Iterator(r.it)
	for typ := r.it.Next(); typ != chunkenc.ValNone; typ = r.it.Next() {
		if r.remaining--; r.remaining < 0 {
			return errkind.New(errkind.Invalid, "exceeded sample limit (%d), which is fixed; request less data or use "+
				"streamed chunks", r.api.opts.RemoteReadSampleLimit)
		}
		switch typ {
		case chunkenc.ValHistogram:
			ts.Histograms = append(ts.Histograms, prompb.FromIntHistogram(r.it.AtHistogram(nil)))
		case chunkenc.ValFloatHistogram:
			ts.Histograms = append(ts.Histograms, prompb.FromFloatHistogram(r.it.AtFloatHistogram(nil)))
		default:
			t, f := r.it.At()
			ts.Samples = append(ts.Samples, prompb.Sample{Timestamp: t, Value: f})
		}
	}
	return r.it.Err()
}
