package api

import (
	"bytes"
	"testing"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

func FuzzDecodeReadRequest(f *testing.F) {
	seed, err := (&prompb.ReadRequest{
		AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{prompb.ReadRequest_STREAMED_XOR_CHUNKS},
		Queries: []*prompb.Query{{
			StartTimestampMs: 1, EndTimestampMs: 2,
			Matchers: []*prompb.LabelMatcher{{Type: prompb.LabelMatcher_RE, Name: labels.MetricName, Value: ".+"}},
		}},
	}).Marshal()
	require.NoError(f, err)
	f.Add(snappy.Encode(nil, seed))
	f.Add([]byte(nil))
	f.Add(snappy.Encode(nil, make([]byte, 1<<20+1)))
	f.Fuzz(func(t *testing.T, body []byte) {
		req, err := decodeReadRequest(bytes.NewReader(body), &memaccount.Charge{})
		if err != nil {
			require.Nil(t, req)
			return
		}
		for _, q := range req.Queries {
			if s, err := parseSelection(q); err == nil {
				require.GreaterOrEqual(t, s.mint, q.StartTimestampMs)
				require.LessOrEqual(t, s.maxt, q.EndTimestampMs)
			}
		}
	})
}
