package split

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Values of the "outcome" label of duramen_querier_pieces_total.
const (
	pieceRemote = "remote"
	pieceLocal  = "local"
	pieceFailed = "failed"
	pieceSlow   = "slow"
)

// Values of the "reason" label of duramen_querier_split_restarts_total.
const (
	restartLarge  = "large"
	restartSeries = "series"
	restartOrder  = "order"
	restartLimit  = "limit"
)

type metrics struct{ pieces, restarts *prometheus.CounterVec }

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	m := &metrics{
		pieces: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_pieces_total",
			Help: "Total number of attempts to evaluate a piece of a query that this process has split, by outcome: " +
				"remote (another querier responded), local, failed (on another querier, and retried) or slow " +
				"(also started on another querier).",
		}, []string{"outcome"}),
		restarts: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_split_restarts_total",
			Help: "Total number of selectors that were started again with other pieces, by reason: large (first " +
				"split), series (more shards), order (no shards) or limit (no pieces).",
		}, []string{"reason"}),
	}
	for _, outcome := range []string{pieceRemote, pieceLocal, pieceFailed, pieceSlow} {
		m.pieces.WithLabelValues(outcome)
	}
	for _, reason := range []string{restartLarge, restartSeries, restartOrder, restartLimit} {
		m.restarts.WithLabelValues(reason)
	}
	return m
}
