package compactor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestShortenedRetentionIsReportedUntilItIsCorrected(t *testing.T) {
	for name, shorten := range map[string]func(*rulesFixture){
		"period": func(w *rulesFixture) { w.setRules("", 48*time.Hour) },
		"rule":   func(w *rulesFixture) { w.setRules(oneHost, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			testRules(t, func(t *testing.T, w *rulesFixture) {
				shorten(w)
				for scan := range 11 * 12 {
					w.scanOnce("acme", scan%50 == 0)
					require.Equal(t, 1, w.tenants["acme"].suddenExpiries, "scan %d", scan)
					time.Sleep(5 * time.Minute)
				}
				w.setRules("", 0)
				w.scanOnce("acme", false)
				require.Zero(t, w.tenants["acme"].suddenExpiries)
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
			w.scanOnce("acme", scan%(11*12) == 0)
			require.Zero(t, w.tenants["acme"].suddenExpiries, "scan %d", scan)
			time.Sleep(5 * time.Minute)
		}
	})
}
