package delivery

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/config/receiver"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/alertmanager/template"
	"github.com/prometheus/client_golang/prometheus"
	commonconfig "github.com/prometheus/common/config"
	"github.com/stretchr/testify/require"
)

func TestEveryIntegrationHasTestSettings(t *testing.T) {
	for field := range reflect.TypeFor[config.Receiver]().Fields() {
		if kind, _, ok := strings.Cut(field.Tag.Get("yaml"), "_configs"); ok {
			require.Contains(t, integrations, kind)
		}
	}
}

func requireRedacted(t *testing.T, result Result) {
	t.Helper()
	require.Error(t, result.Err)
	text := result.Err.Error()
	require.NotContains(t, text, "hunter")
	require.NotContains(t, text, base64.StdEncoding.EncodeToString([]byte("hunter")))
	require.True(t, utf8.ValidString(text))
	require.LessOrEqual(t, utf8.RuneCountInString(text), 300)
	require.Regexp(t, "^[a-z' ]+$", result.Summary)
}

func TestSecretsAreRedactedForEveryIntegration(t *testing.T) {
	t.Setenv("AWS_MAX_ATTEMPTS", "1")
	for name, handler := range map[string]http.HandlerFunc{
		"disconnect": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"echo": func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusBadRequest)
			format := `{"message": %[1]q, "description": %[1]q}`
			if r.Header.Get("X-Amz-Date") != "" {
				format = "<ErrorResponse><Error><Message>%s</Message></Error></ErrorResponse>"
			}
			fmt.Fprintf(w, format, fmt.Sprint(secret, r.URL, r.Header["Authorization"], strings.Repeat(secret, 200)))
		},
	} {
		s := newServers(t, handler)
		for kind, settings := range integrations {
			t.Run(name+"/"+kind, func(t *testing.T) {
				m := s.message(t, kind, settings)
				requireRedacted(t, s.send(t, m))
				require.NotContains(t, m.Config.Redacted(), "hunter")
			})
		}

		file := t.TempDir() + "/key"
		require.NoError(t, os.WriteFile(file, []byte(secret+"\n"), 0o600))
		m := newMessage(t, s.configuration("opsgenie", "api_url: $URL, api_key_file: "+file), true)
		requireRedacted(t, s.send(t, m))
		requireRedacted(t, s.send(t, s.message(t, "webhook", `url: '$URL/hunter{{2}}hunter2'`)))
	}
}

func TestPayloadsEqualUpstream(t *testing.T) {
	cases := [][2]string{
		{"slack", `, text: '{{range .Alerts}}{{.Annotations.summary}}{{end}}', fields: [{title: a, value: '{{.Status}}'}]`},
		{"webhook", `, max_alerts: 1, payload: {'{{.Status}}': ['{{toJson .Alerts}}', 1, '2', ~, '*a* & b', 'a: b']}`},
		{"pagerduty", `, details: {'{{1}}': {'{{2}}': '{{.CommonAnnotations.summary}}'}, '': {'{{3}}': a}}`},
		{"email", `, text: '{{.CommonAnnotations}}', html: '<p>a<!-- b -->', headers: {subject: '{{.Status}}'}`},
		{"opsgenie", `, tags: 'a,b', responders: [{type: teams, name: 'a,{{.Status}}'}]`},
	}
	for kind := range integrations {
		cases = append(cases, [2]string{kind, ""})
	}
	random := regexp.MustCompile(`(?m)^(Message-Id|Date): .*|[0-9a-f]{60}\b`)
	s := newServers(t, nil)
	received := func() []string {
		head, body, _ := strings.Cut(strings.Join(s.take(), "\n"), "\r\n\r\n")
		if body != "" {
			head, body = random.ReplaceAllString(head, ""), random.ReplaceAllString(body, "")
		}
		return append(slices.Sorted(strings.Lines(head)), body)
	}

	for _, c := range cases {
		t.Run(c[0], func(t *testing.T) {
			settings := integrations[c[0]] + c[1]
			m := s.message(t, c[0], settings)
			m.Alerts[1].EndsAt = time.Unix(1.1e9, 0)
			require.Zero(t, s.send(t, m))
			got := received()

			text := strings.ReplaceAll(s.configuration(c[0], settings), serverName, "127.0.0.1")
			upstream, err := config.Load(text)
			require.NoError(t, err)
			tmpl, err := template.FromGlobs(nil)
			require.NoError(t, err)
			tmpl.ExternalURL = m.ExternalURL
			built, err := receiver.BuildReceiverIntegrations(upstream.Receivers[0], tmpl, nil,
				commonconfig.WithKeepAlivesDisabled())
			require.NoError(t, err)
			ctx := notify.WithGroupLabels(notify.WithGroupKey(t.Context(), m.GroupKey), m.GroupLabels)
			ctx = notify.WithNotificationReason(notify.WithReceiverName(ctx, "r"), m.Reason)
			require.NoError(t, built[0].Notify(ctx, m.Alerts...).Err())
			require.Equal(t, received(), got)
		})
	}
}

func TestLargeNotificationsAreDelivered(t *testing.T) {
	s, alerts := newServers(t, nil), newAlerts(10_000)
	for kind, want := range map[string]string{
		"webhook": "host-9999", "opsgenie": "host-9999", "slack": "FIRING:10000", "email": "FIRING:10000",
		"pagerduty": "details have been removed",
	} {
		t.Run(kind, func(t *testing.T) {
			m := s.message(t, kind, integrations[kind])
			m.Alerts = alerts
			var reserved int64
			reserve := func(n int64) error { reserved = n; return nil }
			result := send(t.Context(), m, onlyTestServers, reserve, s.resolver)
			t.Logf("reserved %d MiB", reserved>>20)
			require.NoError(t, result.Err)
			require.Contains(t, s.take()[0], want)
			if kind == "email" { // The complete email would have 25 MB.
				require.Contains(t, result.Warning, "100 of 10000 alerts")
			} else {
				require.Empty(t, result.Warning)
			}
		})
	}
}

func TestFailedTemplateSendsTheDefault(t *testing.T) {
	const loop = "'{{range 3000000}}{{end}}'"
	const aliases = "'[&a [{{range 999}}1,{{end}}], [{{range 999}}*a,{{end}}]]'"
	s := newServers(t, nil)
	for _, c := range []struct{ kind, settings, warning, body string }{
		{"slack", "channel: '{{tenantID}}', title: " + loop, "time limit", `"title":"\[FIRING:2.*"channel":"team-a"`},
		{"slack", `title: '{{template "missing"}}', text: '{{.Status}}'`, "missing", `"text":"firing"`},
		{"email", "html: " + loop, "time limit", "host-1"},
		{"email", "html: '<script>" + strings.Repeat(`"</"`, 10_000) + "</script>'", "time limit", "host-1"},
		{"pagerduty", "severity: '{{.Missing}}'", "Missing", `"severity":"error"`},
		{"pagerduty", "details: {'': {" + loop + ": a}}", "time limit", "FIRING"},
		{"sns", "attributes: {" + loop + ": a}", "time limit", "FIRING"},
		{"webhook", "payload: " + aliases, "aliases", "host-1"},
		{"opsgenie", "responders: [{type: teams, name: '{{.CommonAnnotations.summary}}'}]", "responder", "FIRING"},
	} {
		t.Run(c.kind, func(t *testing.T) {
			result := s.send(t, s.message(t, c.kind, integrations[c.kind]+", "+c.settings))
			bodies := s.take()
			require.NoError(t, result.Err)
			require.Contains(t, result.Warning, c.warning)
			require.NotContains(t, result.Warning, "duramen_")
			require.Len(t, bodies, 1)
			require.Regexp(t, c.body, bodies[0])
		})
	}

	for kind, settings := range map[string]string{
		"slack": "api_url: $URL, channel: " + loop, "pagerduty": "url: $URL, routing_key: " + loop,
		"webhook": `url: '$URL/{{index "$SECRET" 99}}'`,
	} {
		result := s.send(t, s.message(t, kind, settings))
		requireRedacted(t, result)
		require.ErrorContains(t, result.Err, errAddress.Error())
		require.False(t, result.Retry)
		require.Empty(t, s.take())
	}
}

func TestDeniedMemorySendsNothing(t *testing.T) {
	s, denied := newServers(t, nil), errors.New("denied")
	for _, kind := range []string{"slack", "email"} {
		m := s.message(t, kind, integrations[kind]+`, text: '{{printf "%999999d" 1}}'`)
		for allowed := 0; ; allowed++ {
			calls := 0
			result := send(t.Context(), m, onlyTestServers, func(int64) error {
				if calls++; calls > allowed {
					return denied
				}
				return nil
			}, s.resolver)
			if calls <= allowed {
				require.Len(t, s.take(), 1)
				break
			}
			require.Same(t, denied, result.Err)
			require.True(t, result.Retry)
			require.Empty(t, s.take())
		}
	}
}

func TestRouteLabels(t *testing.T) {
	s := newServers(t, nil)
	text := s.configuration("webhook", `url: $URL, payload: ['{{toJson .RouteLabels}}', 'x{{routeLabels "b"}}']`) +
		`  labels: {a: '{{routeLabels "b"}}!', b: '{{.Status}}{{"{{"}}', c: plain, cycle: '{{routeLabels "cycle"}}'}`
	result := s.send(t, newMessage(t, text, false))
	require.NoError(t, result.Err)
	require.Contains(t, result.Warning, "route label cycle")
	require.JSONEq(t, `[{"a": "firing{{!", "b": "firing{{", "c": "plain"}, "xfiring{{"]`, s.take()[0])
}

func TestSlackThreads(t *testing.T) {
	const settings = "app_token: $SECRET, post_updates_to_thread: true, $PROXY"
	s := newServers(t, nil)
	m := s.message(t, "slack", settings)
	m.ReceiverData = s.send(t, m).ReceiverData
	require.NoError(t, s.send(t, m).Err)
	require.NotContains(t, s.take()[1], "thread_ts")
	m.Reason = notify.ReasonNewAlertsInGroup
	require.Equal(t, Result{ReceiverData: m.ReceiverData}, s.send(t, m))
	require.Contains(t, s.take()[0], `"thread_ts":"1.2"`)

	s = newServers(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"ok": true, "channel": "C", "ts": "%999d"}`, 1)
	})
	result := s.send(t, s.message(t, "slack", settings))
	require.Empty(t, result.ReceiverData)
	require.Equal(t, ThreadWarning, result.Warning)
}

func TestRateLimitIsRetried(t *testing.T) {
	s := newServers(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "999999")
		w.WriteHeader(http.StatusTooManyRequests)
	})
	require.True(t, s.send(t, s.message(t, "webhook", "url: $URL")).Retry)
	require.Equal(t, time.Hour, s.send(t, s.message(t, "slack", "api_url: $URL")).RetryAfter)
}

func TestCallerCannotTraceRequests(t *testing.T) {
	s := newServers(t, nil)
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
		GetConn: func(string) { t.Error("the client has received the values of the caller's context") },
	})
	requireDelivered(t, send(ctx, s.message(t, "webhook", "url: $URL"), onlyTestServers, unlimited, s.resolver))
}

func TestPanicBecomesAnError(t *testing.T) {
	s := newServers(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `{"ok": true}`) })
	require.ErrorContains(t, s.send(t, s.message(t, "telegram", integrations["telegram"])).Err, "nil pointer")
}

func TestReceiverNamesCreateNoGlobalMetrics(t *testing.T) {
	s := newServers(t, nil)
	for kind, settings := range integrations {
		text := strings.Replace(s.configuration(kind, settings), "name: r,", "name: r, webhook_configs: "+
			"[{url: 'http://a'}]}, {name: unique-name,", 1)
		m := newMessage(t, text, true)
		m.Integration = m.Config.Integrations["unique-name"][0]
		require.NoError(t, s.send(t, m).Err)
	}
	families, err := prometheus.DefaultGatherer.Gather()
	require.NoError(t, err)
	require.NotContains(t, fmt.Sprint(families), "unique-name")
}
