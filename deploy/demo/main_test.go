package main

import (
	"bytes"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestATakenDefaultIsReplacedAndAChoiceIsNot(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	taken := l.Addr().String()

	var said bytes.Buffer
	address := taken
	require.NoError(t, settle(&address, "Duramen", false, &said))
	require.NotEqual(t, taken, address)
	require.Equal(t, taken+" is in use by another process, so Duramen uses "+address+".\n", said.String())

	said.Reset()
	free := address
	require.NoError(t, settle(&free, "Duramen", false, &said))
	require.Equal(t, address, free)
	require.Empty(t, said.String())

	require.ErrorContains(t, settle(&taken, "Duramen", true, &said), "address already in use")
	wrong := "9009"
	require.Error(t, settle(&wrong, "Duramen", true, &said))
}
