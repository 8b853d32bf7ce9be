package settings

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWrapUsage(t *testing.T) {
	full := strings.Repeat("x", helpWidth-len(helpIndent)-2) + " y"
	require.Equal(t, helpIndent+full+"\n", wrapUsage(full))
	require.Equal(t, helpIndent+full+"\n"+helpIndent+"z\n", wrapUsage(full+" z"))

	long := strings.Repeat("x", 2*helpWidth)
	require.Equal(t, helpIndent+"a\n"+helpIndent+long+"\n", wrapUsage("a "+long))
}
