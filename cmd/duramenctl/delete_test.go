package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestSeriesDeleteRejectsImplausibleTimestamps(t *testing.T) {
	for _, arg := range []string{"-start=20260730", "-start=2026", "-start=-7", "-end=202607301200"} {
		code, _, errs := command("series", "delete")(t, arg)
		require.Equal(t, cli.ExitUsage, code)
		require.Contains(t, errs, "not a recent Unix timestamp")
	}
}

func TestDeletionNeedsConfirmationButNoReadPermission(t *testing.T) {
	var deleted atomic.Bool
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path.Base(r.URL.Path) {
		case "series", "blocks", "deletions":
			w.WriteHeader(http.StatusForbidden)
		case "delete_series":
			deleted.Store(true)
			w.WriteHeader(http.StatusNoContent)
		case "delete_tenant":
			deleted.Store(true)
		}
		fmt.Fprint(w, "{}")
	}))
	defer s.Close()
	for _, line := range []string{"tenant delete a", "series delete -tenant=a -start=0 -end=1700000000 up"} {
		run := command(strings.Fields(line + " -url=" + s.URL)...)
		_, out, _ := run(t)
		require.Contains(t, out, "cannot be listed")
		require.False(t, deleted.Load())
		code, _, errs := run(t, "-confirm=a")
		require.Zero(t, code, errs)
		require.True(t, deleted.Swap(false))
	}
}
