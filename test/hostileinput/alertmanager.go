package hostileinput

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	maxConfig  = 1<<20 - 1<<10
	maxAlerts  = 2<<20 - 1<<10
	maxSilence = 15 << 10

	configPath = "/api/v1/alerts"
	v2Path     = "/alertmanager/api/v2"

	// The firewall rejects this address, but only after the templates were expanded.
	slackURL = "api_url: 'http://127.0.0.1:1'"
	receiver = "receivers: [{name: r, slack_configs: [{" + slackURL + "}]}]\n"
	// rootRoute lacks its closing brace. The long wait separates the cost of routing from the cost of sending.
	rootRoute = "route: {receiver: r, group_wait: 1d, group_by: ['...']"
	// firstAlert starts a list, and also lacks its closing brace.
	firstAlert = `[{"labels":{"a":"b"}`
)

func alertmanagerRoutes() []Route {
	oneRoute := func() []Request { return []Request{storeRoutes(0)} }
	manyRoutes := func() []Request { return []Request{storeRoutes(999)} }
	firing := func() []Request {
		long := `,{"labels":{"v":"§` + strings.Repeat("a", 4000) + `"},"endsAt":"2200-01-01T00:00:00Z"}`
		alerts := []byte("[" + numbered(long, 400)[1:] + "]")
		return []Request{storeRoutes(5), {Method: http.MethodPost, Path: v2Path + "/alerts", Body: alerts}}
	}

	// An expensive filter uses up the tenant's CPU share, which would affect the next input.
	filters := storing(append(parameter("filter", quotedRegexps("v=~", "")...), repeated("filter", `v!~".*#§"`)))
	receivers := slices.Concat(parameter("receiver", regexps()...), parameters("receiver_matchers"))
	preview := parameter("labels",
		widen("names", maxHeader/8, `{"a":"b"`, `,"a§":"b"`, "}"),
		repeat("value", maxHeader/8, `{"v":"`, "a", `"}`))
	return []Route{
		route("am-config", "POST "+configPath, configInputs()),
		route("am-reroute", "POST "+configPath, routed(routingInputs())).after(firing),
		route("am-post-alerts", "POST "+v2Path+"/alerts", alertInputs(), newAlerts()).after(oneRoute),
		route("am-route-alerts", "POST "+v2Path+"/alerts", newAlerts()).after(manyRoutes),
		route("am-post-silence", "POST "+v2Path+"/silences", routed(silenceInputs())).after(firing),
		route("am-expire-silence", "DELETE "+v2Path+"/silence/{id}"),
		route("am-alerts", "GET "+v2Path+"/alerts", filters, receivers).after(firing),
		route("am-groups", "GET "+v2Path+"/alerts/groups", filters).after(firing),
		route("am-silences", "GET "+v2Path+"/silences", filters),
		route("am-status", "GET "+v2Path+"/status "+v2Path+"/receivers /api/v1/notifications "+configPath).
			after(manyRoutes),
		route("am-preview", "GET /api/v1/notifications/route", preview).with(`?labels={"a":"b"}`).after(manyRoutes),
		route("am-test", "POST /api/v1/notifications/test", notificationInputs()).with("?receiver=r"),
	}
}

// storeRoutes stores a configuration with n routes, each of which matches every alert.
func storeRoutes(n int) Request {
	return Request{Method: http.MethodPost, Path: configPath, Body: []byte(configDocument(matchingRoutes().text(n)))}
}

func matchingRoutes() shape {
	return widen("routes", 1<<16, receiver+rootRoute+", routes: [", "{continue: true, matchers: [v!=§]},", "]}")
}

func configDocument(config string) string { return "alertmanager_config: " + strconv.Quote(config) }

// configs returns inputs that send the shapes as alertmanager.yml.
func configs(prefix string, shapes ...shape) []Input {
	put := func(r *Request, text string) { r.setBody("application/yaml", "", configDocument(text)) }
	return place(prefix, put, shapes...)
}

func quotedRegexps(prefix, suffix string) []shape {
	shapes := regexps()
	for i, s := range shapes {
		shapes[i].text = func(n int) string { return prefix + strconv.Quote(s.text(n)) + suffix }
	}
	return shapes
}

func inSlackText(s shape) shape {
	return s.within(rootRoute+"}\nreceivers: [{name: r, slack_configs: [{"+slackURL+", text: '", "'}]}]")
}

func configInputs() []Input {
	const (
		valid     = receiver + rootRoute + "}\n"
		receivers = rootRoute + "}\nreceivers:\n- name: r\n"
	)
	equalKeys := repeat("equal-keys", maxConfig, "{", "a,", "}").malformed()
	nesting := nest("nesting", maxConfig, "[", "", "]").malformed()
	files := configDocument(valid+"templates: ['*']") + "\ntemplate_files: {"
	return slices.Concat(bodies("document", "application/yaml", "", equalKeys, nesting,
		widen("files", maxConfig, files, "f§: a,", "}"),
		widen("definitions", maxConfig, files+"f: '", `{{define "§"}}{{1}}{{end}}`, "'}"),
	), storing(configs("yaml", equalKeys, nesting,
		widen("receivers", maxConfig, receivers, "- {name: r§, slack_configs: [{"+slackURL+"}]}\n", ""),
		nest("nested-routes", maxConfig, "{routes: [", "", "]}").within(receiver+rootRoute+", routes: [", "]}"),
		grow("nested-aliases", 64, func(n int) string {
			return receiver + rootRoute + ", routes: [&a0 {}" +
				join(n, func(i int) string { return fmt.Sprintf(", &a%d {routes: [*a%d, *a%[2]d]}", i+1, i) }) + "]}"
		}),
		widen("time-zones", maxConfig, valid+"time_intervals:\n",
			"- {name: t§, time_intervals: [{location: Europe/Berlin}]}\n", ""),
		inSlackText(repeat("template-actions", maxConfig, "", "{{1}}", "")),
		inSlackText(widen("template-variables", maxConfig, "", "{{$a§:=1}}{{$a§}}", "")),
		inSlackText(nest("template-nesting", maxConfig, "{{if 1}}", "", "{{end}}")),
	)))
}

// routingInputs returns configurations whose cost grows with the number of firing alerts.
func routingInputs() []Input {
	return storing(configs("yaml", append(quotedRegexps(receiver+rootRoute+", routes: [{matchers: ['v=~", "']}]}"),
		matchingRoutes(),
		widen("inhibitions", 1<<16, receiver+rootRoute+"}\ninhibit_rules:\n",
			"- {source_matchers: [v!=§], equal: [v]}\n", ""),
	)...))
}

func routed(inputs []Input) []Input {
	for i := range inputs {
		inputs[i].Routed = true
	}
	return inputs
}

// newAlerts returns inputs whose alerts differ in each request, so that a repetition fills the tenant's state.
func newAlerts() []Input {
	fresh := func(name string, valueBytes int) shape {
		return grow(name, maxAlerts/(valueBytes+50), func(n int) string {
			unit := fmt.Sprintf(`},{"labels":{"v":"%d-§%s"}`, time.Now().UnixNano(), strings.Repeat("a", valueBytes))
			return firstAlert + numbered(unit, n) + "}]"
		})
	}
	return routed(bodies("json", "application/json", "", fresh("alerts", 0), fresh("long-alerts", 30_000)))
}

func alertInputs() []Input {
	return bodies("json", "application/json", "",
		repeat("empty-alerts", maxAlerts, "[", "{},", "{}]").malformed(),
		widen("labels", maxAlerts, `[{"labels":{"a":"b"`, `,"§":"b"`, "}}]"),
		widen("annotations", maxAlerts, firstAlert+`,"annotations":{"a":"b"`, `,"§":""`, "}}]"),
		repeat("escapes", maxAlerts, firstAlert+`,"annotations":{"a":"`, "<", `"}}]`),
		nest("nesting", maxAlerts, "[", "", "]").malformed(),
	)
}

func silenceInputs() []Input {
	const start = `{"createdBy":"a","comment":"b","startsAt":"2020-01-01T00:00:00Z","endsAt":"2200-01-01T00:00:00Z",` +
		`"matchers":[{"name":"v","isRegex":true,"value":".+"}`
	return bodies("json", "application/json", "", append(
		quotedRegexps(start+`,{"name":"v","isRegex":true,"value":`, "}]}"),
		widen("matchers", maxSilence, start, `,{"name":"v","isRegex":true,"isEqual":false,"value":".*#§"}`, "]}"),
		repeat("empty-matchers", maxSilence, start, ",{}", "]}").malformed(),
		repeat("null-matchers", maxSilence, start, ",null", "]}").malformed(),
	)...)
}

// notificationInputs returns configurations with templates that are expensive to expand.
func notificationInputs() []Input {
	const text = `{{$a := printf "%9000s" ""}}`
	shapes := []shape{
		nest("loops", 256, "{{range 100}}", "", "{{end}}"),
		repeat("doubling", 1024, text, "{{$a = print $a $a}}", ""),
		repeat("recursion", 256, `{{define "a"}}`, `{{template "a"}}`, `{{end}}{{template "a"}}`),
		repeat("replacement", 256, text, `{{$a = reReplaceAll "" $a $a}}`, ""),
		repeat("encoding", 1024, text, "{{$a = toJson $a}}", ""),
		repeat("shared-lists", 1024, text, "{{$a = list $a $a}}", "{{$a}}"),
		repeat("output", 1<<14, text, "{{$a}}", ""),
	}
	for i, s := range shapes {
		shapes[i] = inSlackText(s)
	}
	return configs("template", shapes...)
}
