package instance

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
)

func TestDefaultIDsDifferOnOneHost(t *testing.T) {
	for listen, want := range map[string]string{
		":9095":          "box-3",
		"10.0.0.1:9095":  "box-3",
		":9096":          "box-3:9096",
		"127.0.0.1:9097": "box-3:9097",
		"127.0.0.1:0":    "box-3:22222222",
	} {
		id, err := ID("", "box-3", listen, "0111111122222222")
		require.NoError(t, err)
		require.Equal(t, want, id, listen)
	}
	id, err := ID("me", "box-3", ":9096", "x")
	require.NoError(t, err)
	require.Equal(t, "me", id)
	_, err = ID("", "", ":9096", "x")
	require.ErrorContains(t, err, "ring.instance_id")
}

func TestAdvertisedAddress(t *testing.T) {
	for _, c := range []struct{ set, listen, want string }{
		{"", "127.0.0.1:0", "127.0.0.1:7"},
		{"", "node-a:9095", "node-a:7"},
		{"host", ":9095", "host:7"},
		{"host:99", ":9095", "host:99"},
		{"fd00::1", ":9095", "[fd00::1]:7"},
		{"", ":9095", ":7"},
		{"", "0.0.0.0:9095", ":7"},
		{"", "[::]:9095", ":7"},
	} {
		require.Equal(t, c.want, AdvertisedAddress(c.set, c.listen, "7"), "%v", c)
	}
}

func TestOrdinalFromID(t *testing.T) {
	for id, want := range map[string]int{
		"ingester-zone-a-3": 3, "a-0": 0, "a-007": 7, "node-65535": 65535,
		"node-65536": ring.NoOrdinal, "node": ring.NoOrdinal, "node-": ring.NoOrdinal, "3": ring.NoOrdinal,
		"host-3a": ring.NoOrdinal, "host--1": 1, "host-+1": ring.NoOrdinal,
	} {
		require.Equal(t, want, Ordinal(id), id)
	}
}
