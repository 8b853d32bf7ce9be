// Loading, saving and testing of a tenant's Alertmanager configuration.
import { parse } from "yaml";
import { fetchJSON, RequestError, send } from "../../../api";
import { getParam } from "../../../url";
import { storageWarning, type Delivery } from "../notifications/api";

const path = "api/v1/alerts";

export interface Config {
  /** text is the content of alertmanager.yml. It is empty if the tenant has no configuration. */
  text: string;
  templates: Record<string, string>;
  /** etag identifies the stored version from which this configuration is derived. */
  etag: string;
  /** tenant is the owner. The user can switch tenants between loading and saving. */
  tenant: string;
}

const toBody = (config: Config) => ({ template_files: config.templates, alertmanager_config: config.text });

export async function loadConfig(signal?: AbortSignal): Promise<Config> {
  const tenant = getParam("tenant");
  const response = await send(path, {}, { signal, allowNotFound: true });
  const body = await response.text();
  // A proxy that compresses responses marks their ETag as weak.
  const etag = response.headers.get("ETag")?.replace(/^W\//, "");
  if (!etag) throw new RequestError(`The response of ${path} has no ETag. Check the reverse proxy.`, response.status);
  const stored = (response.ok ? parse(body) : {}) as Partial<ReturnType<typeof toBody>>;
  return { text: stored.alertmanager_config ?? "", templates: stored.template_files ?? {}, etag, tenant };
}

/** saveConfig stores config unless the stored version has changed. It returns the server's warning, or "". */
export async function saveConfig(config: Config, adviceOnConflict: string): Promise<string> {
  try {
    const options = { tenant: config.tenant, json: toBody(config), headers: { "If-Match": config.etag } };
    return storageWarning(await send(path, {}, { method: "POST", ...options }));
  } catch (err) {
    if (!(err instanceof RequestError) || err.status !== 412) throw err;
    throw new Error(`Not saved: the configuration was changed after you loaded it. ${adviceOnConflict}`);
  }
}

/** testReceiver sends a test notification. It uses the unsaved configuration draft, or else the stored one. */
export async function testReceiver(receiver: string, draft?: Config): Promise<Delivery[]> {
  const url = `api/v1/notifications/test?${new URLSearchParams({ receiver })}`;
  const result = await fetchJSON<{ deliveries: Delivery[] | null }>(
    url,
    {},
    { method: "POST", tenant: draft?.tenant, json: draft && toBody(draft) },
  );
  return result.deliveries ?? [];
}
