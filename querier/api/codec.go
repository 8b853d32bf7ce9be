package api

import (
	"bytes"

	"github.com/prometheus/prometheus/promql"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/querier/resultcache"
)

// codec encodes API responses exactly as Prometheus' JSON codec does, but is faster for cached
// query results. Such a result (resultcache.EncodedMatrix) already holds its points as JSON, so
// codec copies them. Formatting the floats again would be the largest cost of the query.
type codec struct{ v1.JSONCodec }

// Encode implements v1.Codec.
func (c codec) Encode(r *v1.Response) ([]byte, error) {
	data, ok := r.Data.(*v1.QueryData)
	if !ok {
		return c.JSONCodec.Encode(r)
	}
	matrix, ok := data.Result.(resultcache.EncodedMatrix)
	if !ok {
		return c.JSONCodec.Encode(r)
	}

	// Encode the response with an empty result, and splice the series into it.
	emptyData, envelope := *data, *r
	emptyData.Result, envelope.Data = promql.Matrix{}, &emptyData
	text, err := c.JSONCodec.Encode(&envelope)
	if err != nil {
		return nil, err
	}
	before, after, _ := bytes.Cut(text, []byte(`[]`)) // The empty result is the first list in the response.
	parts := [][]byte{before}
	separator := `[`
	for i, s := range matrix.Matrix {
		const head, tail = `{"status":"","data":`, `}}`
		text, err := c.JSONCodec.Encode(&v1.Response{Data: promql.Series{Metric: s.Metric}})
		if err != nil {
			return nil, err
		}
		points := bytes.TrimSuffix(matrix.Texts[i], []byte(","))
		parts = append(parts, []byte(separator), text[len(head):len(text)-len(tail)], []byte(`,"values":[`), points)
		separator = `]},`
	}
	return bytes.Join(append(parts, []byte(`]}]`), after), nil), nil
}
