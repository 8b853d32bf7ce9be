package main

import (
	"bytes"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEnsureFreeAddressReplacesOnlyDefaults(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	taken := l.Addr().String()

	var out bytes.Buffer
	address := taken
	require.NoError(t, ensureFreeAddress(&address, "Duramen", false, &out))
	require.NotEqual(t, taken, address)
	require.Equal(t, taken+" is in use by another process, so Duramen uses "+address+".\n", out.String())

	out.Reset()
	free := address
	require.NoError(t, ensureFreeAddress(&free, "Duramen", false, &out))
	require.Equal(t, address, free)
	require.Empty(t, out.String())

	require.ErrorContains(t, ensureFreeAddress(&taken, "Duramen", true, &out), "address already in use")
	invalid := "9009"
	require.Error(t, ensureFreeAddress(&invalid, "Duramen", true, &out))
}
