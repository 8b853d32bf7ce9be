package api

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/resultcache"
)

// maxPooledResponseBytes is the capacity above which a response buffer is not reused.
const maxPooledResponseBytes = 4 << 20

// bufferedQuery is a range query that owns the buffer of its response. The Prometheus handler closes
// a query after it has written the response, and Close returns the buffer to the pool.
type bufferedQuery struct {
	promql.Query

	seriesLimit int        // the number of series to which the handler truncates the result, or 0
	pool        *sync.Pool // of *[]byte
	buffer      *[]byte    // nil before Exec and after Close
}

// bufferedMatrix is the result of a bufferedQuery. It passes the query's buffer to the codec, which
// has no other access to the request. Texts is nil unless the result cache has encoded the points.
type bufferedMatrix struct {
	resultcache.EncodedMatrix
	buffer *[]byte
}

// Exec implements promql.Query.
func (q *bufferedQuery) Exec(ctx context.Context) *promql.Result {
	result := q.Query.Exec(ctx)
	matrix, ok := result.Value.(resultcache.EncodedMatrix)
	if !ok {
		matrix.Matrix, _ = result.Value.(promql.Matrix)
	}
	// The handler can truncate only a plain matrix.
	if len(matrix.Matrix) == 0 || q.seriesLimit > 0 && len(matrix.Matrix) > q.seriesLimit {
		return result
	}

	if q.buffer, ok = q.pool.Get().(*[]byte); !ok {
		q.buffer = new([]byte)
	}
	return &promql.Result{Value: bufferedMatrix{matrix, q.buffer}, Warnings: result.Warnings, Err: result.Err}
}

// Close implements promql.Query.
func (q *bufferedQuery) Close() {
	if q.buffer != nil && cap(*q.buffer) <= maxPooledResponseBytes {
		q.pool.Put(q.buffer)
	}
	q.buffer = nil
	q.Query.Close()
}

// codec encodes API responses exactly as Prometheus' JSON codec does, but is faster for labels and float
// points. It copies the points that the result cache has already encoded, and formats other points with
// resultcache.AppendPoints.
type codec struct{ v1.JSONCodec }

// Encode implements v1.Codec. The response to a bufferedQuery is valid until that query is closed.
func (c codec) Encode(r *v1.Response) (out []byte, err error) {
	envelope := *r
	switch data := r.Data.(type) {
	case []labels.Labels:
		size := 0
		for _, lset := range data {
			size += labelTextBytes(lset)
		}
		envelope.Data = []labels.Labels{}
		return c.encodeList(make([]byte, 0, size), &envelope, len(data), func(out []byte, i int) ([]byte, error) {
			return c.appendLabels(out, data[i])
		})

	case *v1.QueryData:
		empty := *data
		empty.Result, envelope.Data = promql.Matrix{}, &empty
		switch result := data.Result.(type) {
		case promql.Vector:
			size := 0
			for i := range result {
				size += labelTextBytes(result[i].Metric) + 2*resultcache.PointBytes
			}
			return c.encodeList(make([]byte, 0, size), &envelope, len(result), func(out []byte, i int) ([]byte, error) {
				return c.appendSample(out, &result[i])
			})
		case bufferedMatrix:
			out = slices.Grow((*result.buffer)[:0], resultcache.PointBytes*result.TotalSamples())
			out, err = c.encodeList(out, &envelope, len(result.Matrix), func(out []byte, i int) ([]byte, error) {
				return c.appendSeries(out, &result.EncodedMatrix, i)
			})
			*result.buffer = out
			return out, err
		}
	}
	return c.JSONCodec.Encode(r)
}

// labelTextBytes returns the usual size of lset in JSON.
func labelTextBytes(lset labels.Labels) int {
	return int(lset.ByteSize()) * 3 / 2 //nolint:gosec // The labels are in memory.
}

// encodeList appends a response to out, and splices n elements into its first list, which must be empty.
func (c codec) encodeList(
	out []byte, envelope *v1.Response, n int, appendElement func(out []byte, i int) ([]byte, error),
) ([]byte, error) {
	text, err := c.JSONCodec.Encode(envelope)
	if err != nil {
		return nil, err
	}
	end := bytes.IndexByte(text, ']')
	out = append(out, text[:end]...)
	for i := range n {
		if i > 0 {
			out = append(out, ',')
		}
		if out, err = appendElement(out, i); err != nil {
			return nil, err
		}
	}
	return append(out, text[end:]...), nil
}

// appendValue appends v as Prometheus' codec encodes it.
func (c codec) appendValue(out []byte, v any) ([]byte, error) {
	text, err := c.JSONCodec.Encode(&v1.Response{Data: v})
	if err != nil {
		return nil, err
	}
	return append(out, text[len(`{"status":"","data":`):len(text)-len(`}`)]...), nil
}

func (c codec) appendLabels(out []byte, lset labels.Labels) ([]byte, error) {
	start, plain := len(out), true
	separator := `{"`
	lset.Range(func(l labels.Label) {
		plain = plain && engine.IsPlainText(l.Name) && engine.IsPlainText(l.Value)
		out = append(append(append(append(out, separator...), l.Name...), `":"`...), l.Value...)
		separator = `","`
	})
	if !plain || lset.IsEmpty() {
		return c.appendValue(out[:start], lset)
	}
	return append(out, `"}`...), nil
}

func (c codec) appendSample(out []byte, s *promql.Sample) (_ []byte, err error) {
	if s.H != nil {
		return c.appendValue(out, *s)
	}
	if out, err = c.appendLabels(append(out, `{"metric":`...), s.Metric); err != nil {
		return nil, err
	}
	return append(resultcache.AppendPoint(append(out, `,"value":`...), promql.FPoint{T: s.T, F: s.F}), '}'), nil
}

func (c codec) appendSeries(out []byte, m *resultcache.EncodedMatrix, i int) (_ []byte, err error) {
	s := m.Matrix[i]
	if len(s.Histograms) > 0 || len(s.Floats) == 0 {
		return c.appendValue(out, s)
	}
	if out, err = c.appendLabels(append(out, `{"metric":`...), s.Metric); err != nil {
		return nil, err
	}
	if out = append(out, `,"values":[`...); m.Texts != nil {
		out = append(out, m.Texts[i]...)
	} else {
		out = resultcache.AppendPoints(out, s.Floats)
	}
	return append(out[:len(out)-1], `]}`...), nil // This replaces the comma after the last point.
}
