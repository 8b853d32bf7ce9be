package distributor

import (
	"context"
	"net/http"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

func TestParsingStopsAtTooManyLabels(t *testing.T) {
	w := scrape(2, 0)
	w.Timeseries[0].Labels = make([]prompb.Label, 100_000)
	for _, message := range []any{w, toFormat2(w)} {
		d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
		res := post(t, d, message)
		require.Equal(t, http.StatusBadRequest, res.Code)
		require.Contains(t, res.Body.String(), "too_many_labels")
		require.Contains(t, res.Body.String(), "more than 65536 labels")
	}
}

func TestCanceledRequestGetsNoMemory(t *testing.T) {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	r := d.newRequest(format1)
	defer r.release()
	r.tenant = &tenantState{id: "a"}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := r.write(ctx, func() error {
		_, err := r.Grant(1)
		require.Error(t, err)
		return err
	})
	require.ErrorIs(t, err, context.Canceled)
}
