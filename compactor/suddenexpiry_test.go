package compactor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The block is 30 hours past the new retention, which is close to the margin.
func TestShortenedRetentionIsReportedUntilItIsCorrected(t *testing.T) {
	for name, shorten := range map[string]func(*rulesFixture){
		"period": func(w *rulesFixture) { w.setRules("", 210*time.Hour) },
		"rule":   func(w *rulesFixture) { w.setRules(`{match: up, keep: 210h}`, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			testRules(t, func(t *testing.T, w *rulesFixture) {
				shorten(w)
				for scan := range 11 * 12 {
					w.scanOnce("acme", scan == 10)
					require.Len(t, w.tenants.byID["acme"].suddenExpiries, 1, "scan %d", scan)
					time.Sleep(5 * time.Minute)
				}
				w.setRules("", 0)
				w.scanOnce("acme", false)
				require.Empty(t, w.tenants.byID["acme"].suddenExpiries)
			})
		})
	}
}

func TestRegularExpiryIsNotReported(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.limits.grace = 72 * time.Hour
		w.setRules(`{match: up, keep: 11d}`, 12*24*time.Hour)
		// A restart every 11 hours loses almost half of the observed time.
		for scan := 0; len(w.manifest("acme").Blocks) > 0; scan++ {
			require.Less(t, scan, 10*24*12, "the block must be deleted")
			w.scanOnce("acme", scan%(11*12) == 0)
			require.Empty(t, w.tenants.byID["acme"].suddenExpiries, "scan %d", scan)
			time.Sleep(5 * time.Minute)
		}
	})
}

func TestStageThatWaitsForAnotherIsNotReported(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.limits.grace = 72 * time.Hour
		w.setRules(`{match: '{instance="host-001"}', keep: 241h}, {match: '{instance="host-002"}', keep: 245h}`, 0)
		w.start()
		require.Equal(t, 4, w.seriesAfter(80))
		require.Equal(t, 1, w.status("acme").RetentionPending)
		w.tenants.mu.Lock()
		defer w.tenants.mu.Unlock()
		require.Empty(t, w.tenants.byID["acme"].suddenExpiries)
	})
}

func TestSuddenExpiryIsReportedWithoutGracePeriod(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.limits.grace = 0
		w.setRules("", 48*time.Hour)
		for _, want := range []int{1, 1, 0} {
			w.scanOnce("acme", false)
			require.Empty(t, w.manifest("acme").Blocks)
			require.Len(t, w.tenants.byID["acme"].suddenExpiries, want)
			time.Sleep(40 * time.Minute)
		}
	})
}
