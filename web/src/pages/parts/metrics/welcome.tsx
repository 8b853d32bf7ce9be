// The empty states of the start page: no metrics yet, and no tenant selected.
import { useState } from "preact/hooks";
import { useRequest } from "../../../request";
import { quote } from "../../../format";
import { isTenantList, selectableTenants, whoami, type Whoami } from "../../../header";
import { ButtonGroup, Copy, Text } from "../../../components";
import { pageURL, getParam } from "../../../url";

const clients = { prometheus: "Prometheus", collector: "OpenTelemetry Collector" };

/**
 * configSnippet returns the YAML configuration with which a client writes to the server at the URL
 * root. If tenant is not empty, it includes the X-Scope-OrgID header. If needsToken is true, it includes
 * a placeholder for the token.
 */
function configSnippet(client: keyof typeof clients, root: string, tenant: string, needsToken: boolean): string {
  const yamlTenant =
    /^[A-Za-z][\w-]*$/.test(tenant) && !/^(true|false|null|yes|no|on|off|y|n)$/i.test(tenant) ? tenant : quote(tenant);
  const headers = tenant ? [`X-Scope-OrgID: ${yamlTenant}`] : [];
  if (needsToken && client === "collector") headers.push("Authorization: Bearer ${env:METRICS_TOKEN}");
  const headerLines = headers.length ? `\n    headers:\n      ${headers.join("\n      ")}` : "";
  if (client === "prometheus") {
    const authorization = needsToken ? "\n    authorization:\n      credentials_file: duramen.token" : "";
    return `remote_write:\n  - url: ${root}api/v1/push${headerLines}${authorization}`;
  }
  return `exporters:
  otlp_http:
    endpoint: ${root}otlp${headerLines}
service:
  pipelines:
    metrics:
      exporters: [otlp_http]`;
}

/** curlCommand returns a shell command that writes one sample. The arguments are those of configSnippet. */
function curlCommand(root: string, tenant: string, needsToken: boolean): string {
  // The tenant comes from the page's URL, so it must not be able to end the shell's quotes.
  const tenantHeader = tenant && ` \\\n  -H 'X-Scope-OrgID: ${tenant.replaceAll("'", `'\\''`)}'`;
  const tokenHeader = needsToken ? ` \\\n  -H "Authorization: Bearer $METRICS_TOKEN"` : "";
  const url = root.replace(/^http:\/\//, "") + "api/v1/import/prometheus";
  return `curl -d 'temperature{room="kitchen"} 21.5' ${url}${tenantHeader}${tokenHeader}`;
}

/** ClientConfig shows how to write to this server with curl, Prometheus or a Collector. */
function ClientConfig() {
  const [client, setClient] = useState<keyof typeof clients>("prometheus");
  const { data: identity } = useRequest(whoami, []);
  const root = location.origin + new URL(".", location.href).pathname;
  const tenant = getParam("tenant") || (identity && !identity.tenant ? "my-team" : "");

  return (
    <>
      <Copy text={curlCommand(root, tenant, !!identity?.name)} />
      <p>Or configure a client:</p>
      <ButtonGroup choices={clients} value={client} onSelect={setClient} label="Client" />
      <p class="dim">
        {client === "prometheus"
          ? "Add this to prometheus.yml and reload Prometheus:"
          : "Add this to the Collector configuration:"}
      </p>
      <Copy key={client} text={configSnippet(client, root, tenant, !!identity?.name)} />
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
      <p>Metrics appear on this page a few seconds after they arrive. Write a first sample:</p>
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
