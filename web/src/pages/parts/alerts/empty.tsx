// The empty state of the Alerts page.
import { useState } from "preact/hooks";
import { ButtonGroup, Copy } from "../../../components";
import { usePermission } from "../../../header";
import { getParam, pageURL } from "../../../url";

const methods = { post: "curl", file: "Rule file", mimirtool: "mimirtool", grafana: "Grafana" };

const exampleGroup = `name: first
rules:
  - alert: TargetDown
    expr: up == 0
    for: 5m`;

/** shellQuote quotes an argument for a POSIX shell. The tenant comes from the URL, so it is untrusted. */
const shellQuote = (text: string) => (/^[\w.-]+$/.test(text) ? text : `'${text.replace(/'/g, "'\\''")}'`);

/** NoRules explains how to create a first rule. builtIn is true if the tenant uses the built-in Alertmanager. */
export function NoRules({ builtIn }: { builtIn: boolean }) {
  const mayEdit = usePermission("rules");
  const [method, setMethod] = useState<keyof typeof methods>("post");
  const base = new URL("prometheus", location.href);
  const url = base.origin + base.pathname;
  const tenant = getParam("tenant");
  const headerFlag = tenant && `-H ${shellQuote(`X-Scope-OrgID: ${tenant}`)} \\\n  `;
  const address = new URL(".", location.href).href;
  const text = {
    post: `curl ${headerFlag}${url}/config/v1/rules/first --data-binary '\n${exampleGroup}'`,
    file: "duramen -ruler.rule-files=rules.yml" + (builtIn ? "" : " -ruler.alertmanager-urls=http://localhost:9093"),
    mimirtool: `mimirtool rules load rules.yml --address=${address} --id=${shellQuote(tenant || "anonymous")}`,
    grafana: url,
  }[method];

  const instructions = {
    post: "Create a rule that fires when a target is down:",
    file: "A single-node server loads Prometheus rule files and reloads them when they change:",
    mimirtool: "Upload rule files in the Mimir and Cortex format:",
    grafana: "Add a Prometheus data source with this URL. Then create a data source-managed rule under Alerting:",
  }[method];

  return (
    <section class="welcome panel">
      <h1>No rules{tenant && " for this tenant"} yet</h1>
      <p>An alerting rule evaluates a query at regular intervals and fires while the query returns series.</p>
      {builtIn && mayEdit && (
        <p>
          <a href={pageURL("graph")}>Run a query</a> and select <b>Create alert</b>, or use one of these methods:
        </p>
      )}
      <ButtonGroup choices={methods} value={method} onSelect={setMethod} label="Setup method" />
      <p class="dim">{instructions}</p>
      <Copy key={method} text={text} />
      <p class="dim">For a step-by-step tutorial, see docs/tutorials/first-alert.md.</p>
    </section>
  );
}
