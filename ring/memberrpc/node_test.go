package memberrpc

import (
	"context"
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

// TestRequestWireFormat pins the names that other builds with the same protocol version expect.
func TestRequestWireFormat(t *testing.T) {
	require.Equal(t, "/duramen.MemberRPC/Call", GRPCMethod)

	n := New("a", nil, nil)
	Method[struct{ Text string }, string]("echo").Handle(n,
		func(_ context.Context, request struct{ Text string }) (string, error) { return request.Text, nil })
	body, err := n.serveRemote(t.Context(), []byte(`{"member":"a","method":"echo","body":{"Text":"hello"}}`))
	require.NoError(t, err)
	require.JSONEq(t, `"hello"`, string(body))

	_, err = n.serveRemote(t.Context(), []byte(`{"member":"a","method":"echo","body":{"Text":1}}`))
	require.ErrorContains(t, err, "decode the echo request")
}

func TestLocalCallCopiesRequest(t *testing.T) {
	const increment Method[[]int, []int] = "increment"
	n := NewStandalone()
	increment.Handle(n, func(_ context.Context, numbers []int) ([]int, error) {
		numbers[0]++
		return numbers, nil
	})
	request := []int{1}
	responses, missing := increment.CallAll(t.Context(), n, request)
	require.Empty(t, missing)
	require.Equal(t, []Response[[]int]{{Value: []int{2}}}, responses)
	require.Equal(t, []int{1}, request)
}
