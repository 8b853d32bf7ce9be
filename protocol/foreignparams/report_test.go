package foreignparams

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyRejectedWritesWarn(t *testing.T) {
	f := NewFilter(slog.New(slog.DiscardHandler), nil)
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/?extra_label=a=b", nil)
	f.Reject(Form, "", nil).ServeHTTP(httptest.NewRecorder(), r)
	require.NoError(t, f.Check())
	f.Reject(Write, "", nil).ServeHTTP(httptest.NewRecorder(), r)
	require.ErrorContains(t, f.Check(), "extra_label")
}
