package cases

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/test/e2e/client"
)

// TestFutureSampleWithClockSkew checks the response to a sample with a future timestamp. If the
// server has detected that its own clock may be behind, it returns 503 so that the client retries
// the sample. Otherwise it rejects the sample with 400. A sample that is only a few minutes ahead
// is accepted.
func TestFutureSampleWithClockSkew(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "data", "clock.json")
	now := time.Now()
	writeClockHistory := func(at time.Time) {
		data, err := json.Marshal(wallclock.History{
			Trusted: wallclock.Reading{Wall: at}, Latest: wallclock.Reading{Wall: at},
		})
		require.NoError(t, err)
		require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
		require.NoError(t, os.WriteFile(file, data, 0o644))
	}

	writeClockHistory(now.Add(2 * time.Hour))
	p := start(t, dir)
	c := newClient(t, p, "")
	a := pushAt(t, c, "ahead", now.Add(time.Hour), 1)
	require.Equal(t, http.StatusServiceUnavailable, a.Status, a.Body)
	require.Contains(t, a.Body, "behind")
	health, err := c.Get(t.Context(), "/healthz")
	require.NoError(t, err)
	require.Contains(t, health.Body, "compared with its last trusted reading it is")
	require.NoError(t, p.Terminate(time.Minute))

	writeClockHistory(now)
	c = newClient(t, start(t, dir), "")
	a = pushAt(t, c, "ahead", now.Add(time.Hour), 1)
	require.Equal(t, http.StatusBadRequest, a.Status, a.Body)
	require.Contains(t, a.Body, "too_far_in_future")

	a = pushAt(t, c, "ahead", now.Add(8*time.Minute), 1)
	require.True(t, a.OK(), a.Body)
	got, err := c.Samples(t.Context(), "ahead", now.Add(9*time.Minute).UnixMilli(), 2*60_000)
	require.NoError(t, err)
	require.Len(t, got, 1)
}

// TestFutureSampleDoesNotBlockCurrentSamples starts a server whose head contains a sample dated
// tomorrow, as if it had been written while the clock was wrong. Current samples of the same series
// must still be accepted, also after a kill.
func TestFutureSampleDoesNotBlockCurrentSamples(t *testing.T) {
	t.Parallel()
	dir, now := t.TempDir(), time.Now()
	tomorrow := now.Add(24 * time.Hour)
	db, err := tsdb.Open(filepath.Join(dir, "data", "ingester", "a"), nil, nil, tsdb.DefaultOptions(), nil)
	require.NoError(t, err)
	app := db.Appender(t.Context())
	_, err = app.Append(0, labels.FromStrings("__name__", "x"), tomorrow.UnixMilli(), 1)
	require.NoError(t, err)
	require.NoError(t, app.Commit())
	require.NoError(t, db.Close())

	p := start(t, dir)
	for i := range 2 {
		c := newClient(t, p, "a")
		a := pushAt(t, c, "x", now.Add(time.Duration(i)*time.Second), 1)
		require.True(t, a.OK(), a.Body)
		for at, n := range map[time.Time]int{now.Add(time.Minute): i + 1, tomorrow: 1} {
			got, err := c.Samples(t.Context(), "x", at.UnixMilli(), 2*60_000)
			require.NoError(t, err)
			require.Len(t, got, 1)
			require.Len(t, got[0].Values, n)
		}
		p.Kill()
		p = start(t, dir)
	}
}

// pushAt writes one sample with the given metric name, timestamp and value, and returns the
// server's response.
func pushAt(t *testing.T, c *client.Client, name string, at time.Time, v float64) client.Response {
	t.Helper()
	w := prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: name}},
		Samples: []prompb.Sample{{Timestamp: at.UnixMilli(), Value: v}},
	}}}
	raw, err := w.Marshal()
	require.NoError(t, err)
	a, err := c.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	return a
}
