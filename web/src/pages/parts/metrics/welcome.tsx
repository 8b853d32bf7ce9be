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
      <Choice of={senders} value={sender} onChoose={setSender} label="Remote-write client" />
      <p class="dim">
        {sender === "prometheus"
          ? "Add this to prometheus.yml and reload Prometheus:"
          : "Add this to the Collector configuration:"}
      </p>
      <Copy key={sender} text={lines(sender, url.origin + url.pathname, tenant)} />
    </>
  );
}

/** Welcome explains how to send the first samples to this server. */
export function Welcome() {
  return (
    <section class="welcome panel">
      <h1>No metrics{param("tenant") && " for this tenant"} yet</h1>
      <p>Send metrics with remote write. They appear on this page a few seconds after they arrive.</p>
      <Lines />
      <p class="waiting">
        <i />
        Waiting for samples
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
      <h1>Select a tenant</h1>
      <p>
        This server stores metrics separately for each tenant.{" "}
        {data?.length ? "Select a tenant, or enter a tenant ID at the top of the page." : "Enter your tenant ID at the top of the page."}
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
      <p>To create a tenant, send samples with a new tenant ID:</p>
      <Lines />
    </section>
  );
}
