// The state of alerts in the built-in Alertmanager: their receivers, and the reasons why they are muted.
import type { Labels } from "../../../api";
import { Text } from "../../../components";
import { formatCount, formatExact } from "../../../format";
import { usePermission } from "../../../header";
import { navigate, pageURL } from "../../../url";
import { useAction } from "../form";
import { fetchRoute, type Muting, type RoutedAlert } from "../notifications/api";
import { formatLabels } from "../notifications/matchers";
import { Annotations, isWebURL, LabelChips } from "./labels";
import { formatEventTime, type Alert } from "./rules";

const maxOthers = 100;

/** Routing relates the alerts of rules to the alerts in the Alertmanager. */
export interface Routing {
  byAlert: Map<Alert, RoutedAlert>;
  /** others were posted through the API, or relabeling has changed their labels. */
  others: RoutedAlert[];
}

/**
 * matchAlerts pairs each firing alert of a rule with an alert in the Alertmanager. That alert can have
 * additional labels, such as external labels, so the candidate with the fewest labels is chosen.
 */
export function matchAlerts(alerts: Alert[], routed: RoutedAlert[]): Routing {
  const size = (a: RoutedAlert) => Object.keys(a.labels).length;
  const largestFirst = routed.toSorted((a, b) => size(b) - size(a));
  const indexes = new Map<string, Map<string, RoutedAlert>>(); // one index per alert name and set of label names
  const byAlert = new Map<Alert, RoutedAlert>();

  for (const alert of alerts.filter(a => a.state === "firing")) {
    const names = Object.keys(alert.labels).sort();
    const key = (labels: Labels) => JSON.stringify(names.map(name => labels[name]));
    const id = JSON.stringify([alert.labels.alertname, names]);
    if (!indexes.has(id)) {
      const candidates = largestFirst.filter(a => a.labels.alertname === alert.labels.alertname);
      indexes.set(id, new Map(candidates.map(a => [key(a.labels), a])));
    }
    const match = indexes.get(id)!.get(key(alert.labels));
    if (match) byAlert.set(alert, match);
  }

  const matched = new Set(byAlert.values());
  return { byAlert, others: routed.filter(a => !matched.has(a)) };
}

export const isMuted = (a?: RoutedAlert) =>
  !!(a?.status.silencedBy?.length || a?.status.inhibitedBy?.length || a?.status.mutedBy?.length);

/** MutedBy lists the reasons why notifications are suppressed, with a link to each silence. */
export function MutedBy({ muting: { silencedBy, inhibitedBy, mutedBy } }: { muting: Muting }) {
  return (
    <span class="warn">
      {silencedBy?.map(id => (
        <span key={id}>
          Silenced by{" "}
          <a href={pageURL("alerts", { view: "silences", silence: id })}>
            <Text>{id.slice(0, 8)}</Text>
          </a>
          .{" "}
        </span>
      ))}
      {!!inhibitedBy?.length && `Inhibited by ${formatCount(inhibitedBy.length, "other alert")}. `}
      {!!mutedBy?.length && <Text>{`Muted by the time interval ${mutedBy.join(", ")}. `}</Text>}
    </span>
  );
}

/** AlertRouting shows the receivers of an alert and the Silence button. A pending alert is not routed yet. */
export function AlertRouting({ labels, routed }: { labels: Labels; routed?: RoutedAlert }) {
  const maySilence = usePermission("silence");
  const action = useAction();
  const receivers = routed?.receivers
    .map(r => r.name + (r.mutedBy?.length ? ` (muted by ${r.mutedBy.join(", ")})` : ""))
    .join(", ");

  const silence = async () => {
    // A silence must match the labels that the alert has after relabeling.
    const sent = routed?.labels === labels ? routed : await fetchRoute(labels, true);
    if ("dropped" in sent && sent.dropped) throw new Error("Relabeling drops this alert, so it needs no silence.");
    navigate(pageURL("alerts", { view: "silences", silence: "new", filter: formatLabels(sent.labels) }));
  };

  return (
    <>
      <div class="row routing">
        <span>
          {routed && <MutedBy muting={routed.status} />}
          {receivers && <span class="dim">{isMuted(routed) ? "Receivers: " : "Notifies: "}</span>}
          <a
            href={pageURL("alerts", {
              view: "route",
              labels: formatLabels(routed?.labels ?? labels),
              raw: routed && 1,
            })}
          >
            <Text maxLength={120}>{receivers || "Preview route"}</Text>
          </a>
        </span>
        {maySilence && <button onClick={() => action.run(silence)}>Silence</button>}
      </div>
      {action.error}
    </>
  );
}

/** OtherAlerts lists the alerts in the Alertmanager that match no alert of a rule. */
export function OtherAlerts({ alerts }: { alerts: RoutedAlert[] }) {
  if (!alerts.length) return null;
  return (
    <>
      <h2>Other firing alerts</h2>
      {alerts.slice(0, maxOthers).map(a => (
        <section key={a.fingerprint} class="panel card">
          <div class="row">
            <span class={isMuted(a) ? "dot" : "dot bad"} />
            <b>
              <Text maxLength={60}>{a.labels.alertname ?? ""}</Text>
            </b>
            <span class="grow">
              <LabelChips labels={a.labels} without={{ alertname: a.labels.alertname ?? "" }} />
            </span>
            <span class="dim">since {formatEventTime(a.startsAt)}</span>
            {isWebURL(a.generatorURL) && (
              <a href={a.generatorURL!} target="_blank" rel="noreferrer">
                Source
              </a>
            )}
          </div>
          <Annotations annotations={a.annotations ?? {}} />
          <AlertRouting labels={a.labels} routed={a} />
        </section>
      ))}
      {alerts.length > maxOthers && (
        <p class="dim">{formatExact(alerts.length - maxOthers)} more not shown. Use the search to find them.</p>
      )}
    </>
  );
}

/** NoReceiver is the warning for a tenant without an Alertmanager configuration. target is that of its link. */
export function NoReceiver({ target }: { target?: string }) {
  const mayEdit = usePermission("rules");
  return (
    <p class="warning">
      No receiver is configured, so no notifications are sent.{" "}
      {mayEdit && (
        <a href={pageURL("alerts", { view: "receivers", add: 1 })} target={target}>
          Add receiver
        </a>
      )}
    </p>
  );
}
