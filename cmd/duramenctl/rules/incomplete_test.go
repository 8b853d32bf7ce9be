package rules

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestBackfillReportsIncompleteData(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"warnings": ["samples may be missing", "PromQL warning: bad label value: may be missing"]}`)
	}))
	defer server.Close()
	p := &backfiller{}
	for range 2 {
		_, err := p.queryMatrix(t.Context(), &cli.Server{URL: server.URL}, "query", nil)
		require.NoError(t, err)
	}
	require.EqualError(t, errors.Join(p.problems...), "samples may be missing")
}
