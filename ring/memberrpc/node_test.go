package memberrpc

import (
	"context"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEncodeResponseRejectsOversizedResponse(t *testing.T) {
	encode := func(size int) error {
		_, err := encodeResponse("bytes", string(make([]byte, size)))
		return err
	}
	require.NoError(t, encode(1))
	require.ErrorContains(t, encode(MaxResponseBytes), "above the limit")
}

// TestRequestWireFormat pins the names that instances of other versions expect.
func TestRequestWireFormat(t *testing.T) {
	require.Equal(t, "/duramen.Questions/Ask", GRPCMethod)

	n := New("a", nil, nil)
	Handle(n, Method[string]("echo"), func(_ context.Context, params url.Values) (string, error) {
		return params.Get("text"), nil
	})
	body, err := n.serveRemote(t.Context(), []byte(`{"member":"a","question":"echo","params":{"text":["hello"]}}`))
	require.NoError(t, err)
	require.JSONEq(t, `"hello"`, string(body))
}
