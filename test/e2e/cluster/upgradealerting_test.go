package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"

	"github.com/stretchr/testify/require"
)

// checkAlertmanager checks that the built-in Alertmanager stores changes and sends notifications.
func (u *upgrade) checkAlertmanager() {
	var called atomic.Bool
	webhook := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { called.Store(true) }))
	defer webhook.Close()
	changes := map[string]string{
		"/api/v1/alerts": fmt.Sprintf(`alertmanager_config: "{route: {receiver: r, group_wait: 0s, group_by: ['...']},
 receivers: [{name: r, webhook_configs: [{url: '%s'}]}]}"`, webhook.URL),
		"/alertmanager/api/v2/silences": `{"matchers": [{"name": "a", "value": "b", "isRegex": false}], "comment": "c",
			"createdBy": "d", "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2200-01-01T00:00:00Z"}`,
	}
	front, tenant := u.With("querier")[0], u.load.cfg.Tenant
	for path, body := range changes {
		u.post(front, tenant, path, body)
	}
	require.DirExists(u.t, filepath.Join(u.Bucket(), "~duramen", "alertmanager", tenant))
	u.post(front, tenant, "/prometheus/config/v1/rules/upgrade",
		fmt.Sprintf("{name: alerts, interval: 1s, rules: [{alert: Phase%d, expr: vector(1)}]}", u.phases))
	u.waitFor("the alert reaches the webhook", called.Load)
}
