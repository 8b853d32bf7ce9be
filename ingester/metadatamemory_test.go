package ingester

import (
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/poll"
)

func TestMetadataIsChargedUntilItIsFreed(t *testing.T) {
	for name, free := range map[string]func(*fixture){
		"expiry": func(f *fixture) {
			for range 2 { // The expiry of variants must be saved first.
				f.maintenance.saveMetadata(t.Context())
				f.tenants.get("a").metadata.Expire(testStart.Add(72*time.Hour), 100, 100*time.Hour)
			}
		},
		"close": func(f *fixture) {
			f.maintenance.saveMetadata(t.Context())
			f.clock.advance(time.Hour)
			f.maintenance.startHousekeeping(t.Context(), &sync.WaitGroup{})
		},
		"deletion": func(f *fixture) { require.NoError(t, f.tenants.remove(f.tenants.get("a"))) },
	} {
		f := newStoppedFixture(t)
		f.accounts = memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 48_000}, slog.New(f.log), nil)
		f.start()
		var b batch
		for n := range 100 {
			help := strings.Repeat("x", 1000+n%2)
			b.Metadata = append(b.Metadata, ingesterapi.Metadata{Family: strconv.Itoa(n / 2), Help: help})
		}
		f.push(&b)
		f.push(&b)
		stored, err := f.Metadata(t.Context(), "a", "")
		require.NoError(t, err)
		require.ElementsMatch(t, b.Metadata[:20], stored)
		require.Equal(t, 160.0, testutil.ToFloat64(f.metrics.metadataDropped))

		// A background upload can keep the TSDB open for a moment.
		poll.Until(t, func() bool { free(f); return len(f.accounts.Usage("a")) == 0 }, time.Minute, time.Millisecond)
		t.Log("freed by", name)
	}
}
