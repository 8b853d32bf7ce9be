// The empty states of the start page: no metrics yet, and no tenant selected.
import { useState } from "preact/hooks";
import { ask } from "../../../api";
import { useAsk } from "../../../ask";
import { quote } from "../../../format";
import { whoami, type Whoami } from "../../../header";
import { Choice, Copy, Text } from "../../../parts";
import { link, param } from "../../../url";

const senders = { prometheus: "Prometheus", collector: "OpenTelemetry Collector" };

/**
 * configSnippet returns the YAML configuration for a remote-write client. If tenant is not empty, it
 * includes the X-Scope-OrgID header.
 */
export function lines(sender: keyof typeof senders, url: string, tenant: string): string {
  const plain =
    /^[A-Za-z][\w-]*$/.test(tenant) && !/^(true|false|null|yes|no|on|off|y|n)$/i.test(tenant) ? tenant : quote(tenant);
  const header = (indent: string) => (tenant ? `\n${indent}headers:\n${indent}  X-Scope-OrgID: ${plain}` : "");
  if (sender === "prometheus") return `remote_write:\n  - url: ${url}${header("    ")}`;
  return `exporters:
  prometheusremotewrite:
    endpoint: ${url}${header("    ")}
service:
  pipelines:
    metrics:
      exporters: [prometheusremotewrite]`;
}

/** ClientConfig shows how to configure a remote-write client for this server. */
function Lines() {
  const [sender, setSender] = useState<keyof typeof senders>("prometheus");
  const { data: who } = useAsk(whoami, []);
  const url = new URL("api/v1/push", location.href);
  const tenant = param("tenant") || (who && !who.tenant ? "my-team" : "");
  return (
    <>
      <Choice of={senders} value={sender} onChoose={setSender} label="Who sends" />
      <p class="dim">
        {sender === "prometheus"
          ? "Add this to prometheus.yml, and have Prometheus read it again:"
          : "Add this to the collector’s configuration:"}
      </p>
      <Copy key={sender} text={lines(sender, url.origin + url.pathname, tenant)} />
    </>
  );
}

/** Welcome explains how to send the first samples to this server. */
export function Welcome() {
  return (
    <section class="welcome panel">
      <h1>Nothing has been written{param("tenant") && " to this tenant"} yet</h1>
      <p>Send your metrics here, and they appear on this page by themselves, a few seconds after the first ones arrive.</p>
      <Lines />
      <p class="waiting">
        <i />
        Looking every two seconds
      </p>
    </section>
  );
}

/** TenantPrompt is shown if the server requires a tenant and none is selected. Operators also get a list of tenants. */
export function Whose({ who }: { who: Whoami }) {
  const { data } = useAsk(
    async signal =>
      who.may_operate ? (await ask<{ tenants: { tenant: string }[] }>("api/v1/tenants", { limit: 50 }, { signal })).tenants : [],
    [],
  );
  return (
    <section class="welcome panel">
      <h1>Whose metrics?</h1>
      <p>
        Each tenant of this server sees its own.{" "}
        {data?.length ? "Choose one, or write its name above." : "Write the name of yours above."}
      </p>
      {data && data.length > 0 && (
        <p class="row">
          {data.map(t => (
            <a key={t.tenant} class="chip" href={link("", { tenant: t.tenant })}>
              <Text most={40}>{t.tenant}</Text>
            </a>
          ))}
        </p>
      )}
      <p>A new one is there with its first samples:</p>
      <Lines />
    </section>
  );
}
