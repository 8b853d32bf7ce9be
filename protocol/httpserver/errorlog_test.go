package httpserver

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

func TestErrorLogIsRateLimited(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var out strings.Builder
		s := New(Config{}, slog.New(slog.NewTextHandler(&out, nil)), nil)
		for range 1000 {
			s.server.ErrorLog.Print("protocol error")
		}
		require.Equal(t, 10, strings.Count(out.String(), "protocol error"))

		time.Sleep(time.Minute)
		s.server.ErrorLog.Print("later")
		require.Contains(t, out.String(), "err=later suppressed=990")
	})
}
