// The empty states of the start page: no metrics yet, and no tenant selected.
import { useState } from "preact/hooks";
import { useRequest } from "../../../request";
import { quote } from "../../../format";
import { isTenantList, selectableTenants, whoami, type Whoami } from "../../../header";
import { ButtonGroup, Copy, Text } from "../../../components";
import { pageURL, getParam } from "../../../url";

const clients = { prometheus: "Prometheus", collector: "OpenTelemetry Collector" };

/**
 * configSnippet returns the YAML configuration for a remote-write client. If tenant is not empty, it
 * includes the X-Scope-OrgID header. If needsToken is true, it includes a placeholder for the token.
 */
export function configSnippet(client: keyof typeof clients, url: string, tenant: string, needsToken = false): string {
  const yamlTenant =
    /^[A-Za-z][\w-]*$/.test(tenant) && !/^(true|false|null|yes|no|on|off|y|n)$/i.test(tenant) ? tenant : quote(tenant);
  const headers = tenant ? [`X-Scope-OrgID: ${yamlTenant}`] : [];
  if (needsToken && client === "collector") headers.push("Authorization: Bearer ${env:DURAMEN_TOKEN}");
  const headerLines = headers.length ? `\n    headers:\n      ${headers.join("\n      ")}` : "";
  if (client === "prometheus") {
    const authorization = needsToken ? "\n    authorization:\n      credentials_file: duramen.token" : "";
    return `remote_write:\n  - url: ${url}${headerLines}${authorization}`;
  }
  return `exporters:
  prometheusremotewrite:
    endpoint: ${url}${headerLines}
service:
  pipelines:
    metrics:
      exporters: [prometheusremotewrite]`;
}

/** ClientConfig shows how to configure a remote-write client for this server. */
function ClientConfig() {
  const [client, setClient] = useState<keyof typeof clients>("prometheus");
  const { data: identity } = useRequest(whoami, []);
  const url = new URL("api/v1/push", location.href);
  const tenant = getParam("tenant") || (identity && !identity.tenant ? "my-team" : "");

  return (
    <>
      <ButtonGroup choices={clients} value={client} onSelect={setClient} label="Remote-write client" />
      <p class="dim">
        {client === "prometheus"
          ? "Add this to prometheus.yml and reload Prometheus:"
          : "Add this to the Collector configuration:"}
      </p>
      <Copy key={client} text={configSnippet(client, url.origin + url.pathname, tenant, !!identity?.name)} />
    </>
  );
}

/** Welcome explains how to send the first samples to this server. */
export function Welcome() {
  const { data: identity } = useRequest(whoami, []);
  if (identity?.only) return <p class="dim">No series match {identity.only}, to which your token is restricted.</p>;
  if (isTenantList()) return <p class="dim">None of these tenants has metrics.</p>;
  return (
    <section class="welcome panel">
      <h1>No metrics{getParam("tenant") && " for this tenant"} yet</h1>
      <p>Send metrics with remote write. They appear on this page a few seconds after they arrive.</p>
      <ClientConfig />
      <p class="waiting">
        <i />
        Waiting for samples
      </p>
    </section>
  );
}

/** TenantPrompt is shown if the server requires a tenant and none is selected. It lists the known tenants. */
export function TenantPrompt({ identity }: { identity: Whoami }) {
  const { data } = useRequest(signal => selectableTenants(identity, 50, signal), []);
  return (
    <section class="welcome panel">
      <h1>Select a tenant</h1>
      <p>
        This server stores metrics separately for each tenant.{" "}
        {data?.length
          ? "Select a tenant, or enter a tenant ID at the top of the page."
          : "Enter your tenant ID at the top of the page."}
      </p>
      {data && data.length > 0 && (
        <p class="row">
          {data.map(t => (
            <a key={t} class="chip" href={pageURL("", { tenant: t })}>
              <Text maxLength={40}>{t}</Text>
            </a>
          ))}
        </p>
      )}
      <p>To create a tenant, send samples with a new tenant ID:</p>
      <ClientConfig />
    </section>
  );
}
