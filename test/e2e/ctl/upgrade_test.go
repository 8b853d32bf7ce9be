package ctl

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/version"
)

func TestUpgradeFinalizeNeedsSupportedLevel(t *testing.T) {
	url := "-url=" + startNode(t, t.TempDir(), "-server.enable-admin-api").URL
	level := strconv.Itoa(version.FormatLevel)

	status := ctl(t, nil, "upgrade", "status", url)
	require.Zero(t, status.code, status.stderr)
	require.Regexp(t, `supported level\s+`+level+`\n`, status.out)

	unconfirmed := ctl(t, nil, "upgrade", "finalize", url)
	require.NotZero(t, unconfirmed.code)
	require.Contains(t, unconfirmed.stderr, "-confirm-level is required")

	wrong := ctl(t, nil, "upgrade", "finalize", url, "-confirm-level="+strconv.Itoa(version.FormatLevel+1))
	require.NotZero(t, wrong.code)
	require.Contains(t, wrong.stderr, "400")

	confirmed := ctl(t, nil, "upgrade", "finalize", url, "-confirm-level="+level)
	require.Zero(t, confirmed.code, confirmed.stderr)
	require.Regexp(t, `finalized level\s+`+level+`\n`, confirmed.out)
}
