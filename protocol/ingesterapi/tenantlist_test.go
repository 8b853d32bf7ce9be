package ingesterapi

import (
	"bytes"
	"encoding/gob"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTenantListIsCompatibleWithThePreviousRelease(t *testing.T) {
	type previousList struct {
		Version TenantListVersion
		Added   []string
	}
	transfer := func(from, to any) {
		var wire bytes.Buffer
		require.NoError(t, gob.NewEncoder(&wire).Encode(from))
		require.NoError(t, gob.NewDecoder(&wire).Decode(to))
	}

	var previous previousList
	transfer(TenantList{Added: []string{"a"}, Empty: map[string]Coverage{"a": {Floor: 1}}}, &previous)
	require.Equal(t, []string{"a"}, previous.Added)

	var current TenantList
	transfer(previous, &current)
	require.Equal(t, TenantList{Added: []string{"a"}}, current)
}
