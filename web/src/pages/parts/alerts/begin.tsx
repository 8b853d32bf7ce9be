// The empty state of the Alerts page.
import { useState } from "preact/hooks";
import { Choice, Copy } from "../../../parts";
import { param } from "../../../url";

const ways = { post: "curl", file: "Rule file", mimirtool: "mimirtool", grafana: "Grafana" };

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
    post: "Create a rule that fires when a target is down:",
    file: "A single-node server loads Prometheus rule files and reloads them when they change:",
    mimirtool: "Upload rule files in the Mimir and Cortex format:",
    grafana: "Add a Prometheus data source with this URL. Then create a data source-managed rule under Alerting:",
  }[way];
  return (
    <section class="welcome panel">
      <h1>No rules{tenant && " for this tenant"} yet</h1>
      <p>An alerting rule evaluates a query at regular intervals and fires while the query returns series.</p>
      <Choice of={ways} value={way} onChoose={setWay} label="Setup method" />
      <p class="dim">{says}</p>
      <Copy key={way} text={text} />
      <p class="dim">For a step-by-step tutorial, see docs/tutorials/first-alert.md.</p>
    </section>
  );
}
