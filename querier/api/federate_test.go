package api

import (
	"bytes"
	"testing"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
)

func TestFederatedHistogramWithoutBucketsStaysNative(t *testing.T) {
	for _, h := range []*histogram.FloatHistogram{{}, {Count: 2, ZeroCount: 2}, {ZeroThreshold: 0.1}} {
		var body bytes.Buffer
		format := expfmt.NewFormat(expfmt.TypeProtoDelim)
		families := toMetricFamilies([]promql.Sample{{Metric: labels.FromStrings("__name__", "h"), H: h}}, true)
		require.NoError(t, expfmt.NewEncoder(&body, format).Encode(families[0]))

		p, err := textparse.New(body.Bytes(), string(format), labels.NewSymbolTable(), textparse.ParserOptions{})
		require.NoError(t, err)
		entry := textparse.EntryHelp
		for entry == textparse.EntryHelp || entry == textparse.EntryType {
			entry, err = p.Next()
			require.NoError(t, err)
		}
		require.Equal(t, textparse.EntryHistogram, entry, "%v", h)
	}
}
