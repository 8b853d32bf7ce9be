// The empty state of the Alerts page.
import { useState } from "preact/hooks";
import { Choice, Copy } from "../../../parts";
import { param } from "../../../url";

const ways = { post: "curl", file: "A file", mimirtool: "mimirtool", grafana: "Grafana" };

const first = `name: first
rules:
  - alert: TargetDown
    expr: up == 0
    for: 5m`;

/** shellQuote quotes an argument for a POSIX shell. The tenant comes from the URL, so it is untrusted. */
const shell = (text: string) => (/^[\w.-]+$/.test(text) ? text : `'${text.replace(/'/g, "'\\''")}'`);

/** NoRules explains how to create a first rule. */
export function Begin() {
  const [way, setWay] = useState<keyof typeof ways>("post");
  const base = new URL("prometheus", location.href), url = base.origin + base.pathname, tenant = param("tenant");
  const text = {
    post: `curl ${tenant && `-H ${shell(`X-Scope-OrgID: ${tenant}`)} \\\n  `}${url}/config/v1/rules/first --data-binary '\n${first}'`,
    file: "duramen -ruler.rule-files=rules.yml -ruler.alertmanager-urls=http://localhost:9093",
    mimirtool: `mimirtool rules load rules.yml --address=${new URL(".", location.href).href} --id=${shell(tenant || "anonymous")}`,
    grafana: url,
  }[way];
  const says = {
    post: "This stores a rule that fires when a target is down:",
    file: "A single server reads rule files of Prometheus, and again when they change:",
    mimirtool: "Files with namespaces and groups, as Mimir and Cortex take them:",
    grafana: "Add a data source of type Prometheus with this URL, then a rule under Alerting that is managed by it:",
  }[way];
  return (
    <section class="welcome panel">
      <h1>No rules{tenant && " of this tenant"} yet</h1>
      <p>A rule asks a query again and again, and an alert is sent while it finds something.</p>
      <Choice of={ways} value={way} onChoose={setWay} label="How to write rules" />
      <p class="dim">{says}</p>
      <Copy key={way} text={text} />
      <p class="dim">From a rule to a message in ten minutes: docs/alerting.md.</p>
    </section>
  );
}
