package web

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReceiverFormTestsBeforeSaving(t *testing.T) {
	hook := startWebhook(t)
	api := tenantAPI{t, server.URL, "receivers"}
	api.configure(hook.config())
	before := api.get(configPath)

	p := open(t, server.URL, "/alerts?tenant=receivers&view=receivers", desktop, "status of 400")
	p.click("button", "Add receiver")
	p.fill("Name", "database")
	p.fill("Webhook URL", hook.URL+"/broken")
	p.fill("Channel", "#database")
	p.click("button", "Send test notification")
	p.awaitText("Test notification failed (slack[0])")
	require.Contains(t, hook.received(), `"channel":"#database"`)
	require.Equal(t, before, api.get(configPath))
	p.requireFitsEveryScreen("receiver-slack")

	p.click("button", "Email")
	p.fill("To", "dba@example.com")
	p.fill("From", "duramen@example.com")
	p.fill("Matchers", "team=db")
	p.click("button", "Save receiver")
	p.await("the reason for the rejection", `all(".error", "smarthost").length`)
	p.fill("SMTP server", "smtp.example.com:587")
	p.requireFitsEveryScreen("receiver-email")
	api.configure("# Concurrent change.\n" + hook.config())
	p.click("button", "Save receiver")
	p.await("the receiver", `all(".card", "dba@example.com").length`)
	require.Contains(t, api.get(`/api/v1/notifications/route?labels={"team":"db"}`), `"receiver":"database"`)
	p.requireFitsEveryScreen("receivers")

	p.click("button", "Edit")
	p.fill("URL", hook.URL+"/moved")
	p.click("button", "Save receiver")
	p.awaitText("Configuration saved.")
	for _, text := range []string{"/moved", "# Concurrent change.", "# Owned by", "inhibit_rules", "shop.title"} {
		require.Contains(t, api.get(configPath), text)
	}
}

func TestYAMLTabDetectsConcurrentChange(t *testing.T) {
	config := startWebhook(t).config()
	api := tenantAPI{t, server.URL, "yaml"}
	api.configure(config)
	p := open(t, server.URL, "/alerts?tenant=yaml&view=receivers&tab=yaml", desktop, "status of 412")
	text := field("alertmanager.yml") + ".value"

	p.fill("alertmanager.yml", "# Mine.\n"+config)
	api.configure("# Theirs.\n" + config)
	p.click("button", "Save configuration")
	p.awaitText("the configuration was changed after you loaded it")
	require.Contains(t, api.get(configPath), "# Theirs.")
	require.Contains(t, eval[string](p, text), "# Mine.")
	p.requireFitsEveryScreen("receivers-yaml")

	p.click("button", "Discard changes")
	p.await("the stored text", text+`.includes("# Theirs.")`)
	p.fill("alertmanager.yml", "# Both.\n"+config)
	p.click("button", "Save configuration")
	p.awaitText("Configuration saved.")
	require.Contains(t, api.get(configPath), "# Both.")
	require.Contains(t, api.get(configPath), "shop.title")
}

// intricateConfig has comments, anchors, and values that change if they are parsed and printed again.
const intricateConfig = `# Header.
global:
route:
  receiver: chat # Default.
  continue: no
receivers:
  # First.
  - name: chat
    slack_configs:
      - api_url: "https://example.com/old" # Rotated in May.
        # Above the channel.
        channel: '#ops' # Beside the channel.
        text: |
          {{ .Status }}
            # Not a comment.
    telegram_configs:
      - {chat_id: -1234567890123456789, bot_token: 0123, message: 1e3, parse_mode: ~}

  - name: shared
    webhook_configs:
      - &hook
        url: &url https://example.com/hook
      - *hook
      - <<: *hook
        max_alerts: 0x10
      - url: *url
`

func TestReceiverFormKeepsOtherYAML(t *testing.T) {
	p := open(t, server.URL, "/tenants", desktop)
	run := func(expression string) string {
		return eval[string](p, fmt.Sprintf(`await import("/assets/receivers.js").then(r => {
			const text = %q, [chat, shared] = r.listReceivers(text), slack = chat.integrations[0];
			return %s;
		}).catch(String)`, intricateConfig, expression))
	}

	require.Equal(t, strings.Replace(intricateConfig, "/old", "/new", 1),
		run(`r.editIntegration(text, slack, {...slack.values, api_url: "https://example.com/new"})`))
	require.Equal(t, strings.Replace(intricateConfig, "chat #", `"null" #`, 1)+`  - name: "null"
    email_configs:
      - auth_password: "007"
        send_resolved: true
`, run(`r.addReceiver(text, "null", "email", {auth_password: "007"}, "default")`))

	cleared := run(`r.editIntegration(text, slack, {channel: ""})`)
	require.NotContains(t, cleared, "channel:")
	require.Regexp(t, `(?s)# Above the channel.*# Beside the channel`, cleared)
	require.Contains(t, run(`r.addReceiver(text.replace("continue: no", "routes: # None."), "b", "slack", {}, ["a=b"])`),
		"# None.")

	require.Equal(t, "false,false,false,false", run(`shared.integrations.map(i => !!i.values).join()`),
		"values with anchors must not be editable")
	require.Contains(t, run(`r.editIntegration(text.replace("/old", "/other"), slack, {})`), "was changed")
	require.Contains(t, run(`r.addReceiver(text.replace("continue: no", "routes: [{}]"), "b", "slack", {}, "default")`),
		"inherit the default")
	require.Contains(t, run(`r.addReceiver(text, "chat", "slack", {}, "unused")`), "already exists")
}
