// Types and requests of the built-in Alertmanager that several views share.
import { fetchJSON, type Labels } from "../../../api";
import type { RequestState } from "../../../request";

export const apiV2 = "alertmanager/api/v2/";

/** Source is the origin of a tenant's configuration. It is external if the rules use another Alertmanager. */
export type Source = "tenant" | "operator" | "none" | "external";

/** Delivery is the result of sending one notification through one integration. */
export interface Delivery {
  at: string;
  receiver: string;
  integration: string;
  group?: Labels | null;
  reason: string;
  firing: number;
  resolved: number;
  attempts: number;
  member?: string;
  error?: string;
  /** warning is set if a template failed, so the notification had the default text. */
  warning?: string;
}

/** singleLine joins the lines of a message, such as the error response of a receiver. */
export const singleLine = (text = "") => text.replace(/\s+/g, " ").trim();

/** Status is the response of api/v1/notifications. The newest delivery is first. */
export interface Status {
  source: Source;
  problems?: string[] | null;
  deliveries?: Delivery[] | null;
}

/** ViewProps are passed from the Alerts page to the views that it loads on demand. */
export interface ViewProps {
  view: string;
  status: RequestState<Status>;
}

/** Muting lists the silence IDs, alert fingerprints and time intervals that suppress notifications. */
export interface Muting {
  silencedBy?: string[] | null;
  inhibitedBy?: string[] | null;
  mutedBy?: string[] | null;
}

/** RoutedAlert is a firing alert in the Alertmanager. */
export interface RoutedAlert {
  fingerprint: string;
  labels: Labels;
  annotations?: Labels | null;
  startsAt: string;
  generatorURL?: string;
  receivers: { name: string; mutedBy?: string[] }[];
  status: Muting;
}

interface Route extends Muting {
  route: string;
  receiver: string;
  integrations?: string[] | null;
  group?: Labels | null;
  groupWait: string;
  groupInterval: string;
  repeatInterval: string;
}

/** RouteResult describes how an alert would be routed. dropped is true if relabeling discards the alert. */
export interface RouteResult extends Muting {
  source: Source;
  labels: Labels;
  dropped: boolean;
  routes?: Route[] | null;
}

export const fetchStatus = (signal: AbortSignal) => fetchJSON<Status>("api/v1/notifications", {}, { signal });

/** fetchAlerts returns the alerts that satisfy all matchers, including muted alerts. */
export const fetchAlerts = (matchers: string[], signal: AbortSignal) =>
  fetchJSON<RoutedAlert[]>(
    apiV2 + "alerts",
    matchers.map((m): [string, string] => ["filter", m]),
    { signal },
  );

/**
 * fetchAlertsWithMuting returns all alerts, with the time intervals that mute them. The API reports these only
 * per group. If only some routes of an alert are muted, the intervals are set on its receivers, not its status.
 */
export async function fetchAlertsWithMuting(signal: AbortSignal): Promise<RoutedAlert[]> {
  const [alerts, groups] = await Promise.all([
    fetchAlerts([], signal),
    fetchJSON<{ receiver: { name: string }; alerts: RoutedAlert[] }[]>(apiV2 + "alerts/groups", {}, { signal }),
  ]);
  const routes = new Map<string, RoutedAlert["receivers"]>(alerts.map(a => [a.fingerprint, []]));
  for (const g of groups) {
    for (const a of g.alerts) routes.get(a.fingerprint)?.push({ ...g.receiver, mutedBy: a.status.mutedBy ?? [] });
  }

  return alerts.map(a => {
    const receivers = routes.get(a.fingerprint)!;
    if (receivers.some(r => !r.mutedBy?.length)) return { ...a, receivers };
    return { ...a, status: { ...a.status, mutedBy: [...new Set(receivers.flatMap(r => r.mutedBy!))] } };
  });
}

/** fetchRoute previews the routing of an alert. If ofRule is true, external labels and relabeling apply first. */
export const fetchRoute = (labels: Labels, ofRule: boolean, signal?: AbortSignal) =>
  fetchJSON<RouteResult>(
    "api/v1/notifications/route",
    { labels: JSON.stringify(labels), rule: ofRule ? "true" : "" },
    { signal },
  );

/** storageWarning returns the warning of a change that is in force but not yet in the bucket, or "". */
export async function storageWarning(response: Response): Promise<string> {
  await response.text(); // The request stays open until its body is read.
  return (response.headers.get("Warning") ?? "")
    .replace(/199 - "((?:\\.|[^"\\])*)"/g, "$1")
    .replace(/\\(["\\])/g, "$1");
}
