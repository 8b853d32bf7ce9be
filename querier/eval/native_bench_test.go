package eval

import (
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
)

// nativeDB returns a TSDB with six hours of 300 native histogram series at 15 s intervals.
func nativeDB(b *testing.B) db {
	head := openDB(b)
	r, all := rand.New(rand.NewPCG(1, 2)), make([]scraped, 300)
	for i := range all {
		all[i] = scraped{
			labels: labels.FromStrings(labels.MetricName, "native", "ns", string(rune('a'+i%20)),
				"pod", string(rune('a'+i))),
		}
		for shapes[all[i].shape].name != "native" {
			all[i].shape++
		}
	}
	for at := int64(begin); at < begin+6*hour; at += scrape {
		app := head.AppenderV2(b.Context())
		for i := range all {
			if put := all[i].next(b, r, at); put != nil {
				put(app)
			}
		}
		require.NoError(b, app.Commit())
	}
	return db{head}
}

func BenchmarkNativeHistograms(b *testing.B) {
	from, engine := nativeDB(b), newPrometheusEngine()
	for _, text := range []string{
		"sum by (ns) (rate(native[5m]))", "histogram_quantile(0.9, sum(rate(native[1h])))", "rate(native[5m])",
		"native", "sum(native)",
		"sum(histogram_count(increase(native[10m])))",
	} {
		q := testQuery{text, begin, begin + 6*hour - minute, minute, true}
		b.Run(text, func(b *testing.B) { q.compare(b, engine, from) })
	}
}
