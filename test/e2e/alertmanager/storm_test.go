package alertmanager

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/alertmanager/api/v2/models"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

// A tenant needs silences and configuration changes most when its alerts have exhausted its memory.
func TestAlertStormLeavesRoomForChanges(t *testing.T) {
	t.Parallel()
	const count = 1000
	a := api{t, processtest.Duramen(t, duramenBinary, t.TempDir(), "-memory.tenant-state-bytes=4194304").URL, "a"}
	const receiver = "receivers: [{name: r, webhook_configs: [{url: 'http://127.0.0.1:1'}]}]\n"
	a.setConfig(receiver + "route: {receiver: r, group_wait: 1h, group_by: ['...'], routes: [" +
		strings.Repeat("{continue: true},", 5) + "]}")
	var alerts []string
	for i := range count {
		alerts = append(alerts, fmt.Sprintf(`{"labels": {"alertname": "Storm", "i": "%d"}}`, i))
	}
	a.send(http.StatusOK, http.MethodPost, v2Path+"/alerts", "["+strings.Join(alerts, ",")+"]")
	audible := func() int { return len(getV2[models.AlertGroups](a, "/alerts/groups?silenced=false")) }
	require.Positive(t, audible())
	require.Contains(t, a.get("/api/v1/notifications"), "cannot be routed")

	a.silence("Storm")
	require.Zero(t, audible())

	a.setConfig(receiver + "route: {receiver: r, group_wait: 1h} # " + strings.Repeat("This text is longer. ", 20))
	groups := getV2[models.AlertGroups](a, "/alerts/groups")
	require.Len(t, groups, 1)
	require.Len(t, groups[0].Alerts, count)
}
