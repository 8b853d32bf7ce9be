// The Data health view of the Tenants page. It shows whether the samples of one tenant arrive and its rules work.
import { fetchJSON } from "../api";
import { ErrorMessage, PartialResultWarning, PropertyList, Text, UsageBar } from "../components";
import { formatCompact, formatCount } from "../format";
import { useRequest } from "../request";
import { Table, type Column } from "../table";
import { formatRoughDuration } from "../time";
import { pageURL } from "../url";
import type { TenantUsage } from "./parts/tenant";

interface Client {
  credential: string;
  cluster: string;
  state: "writing" | "idle" | "silent" | "lagging" | "ahead";
  continuous: boolean;
  silent_seconds: number;
  lag_seconds: number;
  samples_per_minute: number;
}

interface Rejection {
  credential: string;
  reason: string;
  requests_per_minute: number;
  age_seconds: number;
  example?: string;
}

/** Health is the response of api/v1/data_health. */
interface Health {
  tenant: string;
  status: keyof typeof statuses;
  alerts: { name: string; state: string; summary: string; runbook_url: string; recovering: boolean }[];
  clients: Client[];
  rejections: Rejection[];
  problems: { kind: string; reason?: string; value: number; example?: string }[];
  expiring_tokens: { credential: string; seconds: number }[];
  usage: TenantUsage;
  paused: boolean;
  merged: boolean;
  health_alerts: boolean;
  missing?: { member: string; zone?: string; reason: string }[];
}

/** statuses holds the class and the text of each status. */
const statuses = {
  ok: ["success", "Samples arrive, and no problem is known."],
  problems: ["error", "Some data or alerts are at risk. See the details below."],
  unknown: ["warning", "The health is unknown."],
  idle: ["warning", "No client is writing."],
};

const states = { writing: "Writing", idle: "Idle", silent: "Silent", lagging: "Lagging", ahead: "Clock ahead" };

const problemTitles: Record<string, (value: number) => string> = {
  failing_rules: n => formatCount(n, "failing rule"),
  rule_lag_seconds: n => `Rules are ${formatRoughDuration(n)} late`,
  failed_notifications_per_minute: () => "Notifications may be lost",
  alerts_without_receiver: n => `${formatCount(n, "firing alert")} without a receiver`,
  series_conflicts: () => "Distinct series are stored as one",
  write_warnings: () => "Writes were accepted with a warning",
  write_outage_seconds: n => `Writes have failed with server errors for ${formatRoughDuration(n)}`,
};

/** accessErrors explains the reasons of access control, which have no example. */
const accessErrors: Record<string, string> = {
  removed_token: "The client's token was removed from the credentials file.",
  expired_token: "The client's token has expired.",
  expired_jwt: "The client's JWT has expired.",
  permission: "The credential lacks the permission write.",
  tenant: "The X-Scope-OrgID header is missing, or names a tenant that the credential does not cover.",
};

const none = <span class="dim">–</span>;
const optional = (text: string) => (text ? <Text maxLength={48}>{text}</Text> : none);
const ago = (seconds: number) => (seconds < 1 ? "just now" : `${formatRoughDuration(seconds)} ago`);

const columns: Column<Client>[] = [
  { name: "credential", value: c => c.credential, render: c => optional(c.credential) },
  { name: "cluster", value: c => c.cluster, render: c => optional(c.cluster) },
  {
    name: "state",
    value: c => states[c.state],
    render: c => (
      <span class={c.state === "writing" ? "good" : c.state === "idle" ? "dim" : "rejected"}>{states[c.state]}</span>
    ),
  },
  {
    name: "alerts on silence",
    value: c => (c.continuous ? "Yes" : "No"),
    tooltip: "Needs 24 hours of writes without a 10-minute gap, or expect: continuous on the credential",
    wideOnly: true,
  },
  { name: "last request", value: c => c.silent_seconds, render: c => ago(c.silent_seconds), wideOnly: true },
  {
    name: "lag",
    value: c => c.lag_seconds,
    render: ({ lag_seconds: lag }) => (lag ? (lag < 0 ? "−" : "") + formatRoughDuration(Math.abs(lag)) : none),
    tooltip: "Age of the newest samples on arrival",
  },
  {
    name: "samples/min",
    value: c => c.samples_per_minute,
    render: c => formatCompact(c.samples_per_minute),
    tooltip: "Samples in the last full minute",
    wideOnly: true,
  },
];

function Finding({ title, facts, example }: { title: string; facts: unknown[]; example?: string | undefined }) {
  return (
    <div class="rejection">
      <b>{title}</b> <Text>{facts.map(fact => (fact ? ` · ${String(fact)}` : "")).join("")}</Text>
      <br />
      <code>
        <Text>{example ?? ""}</Text>
      </code>
    </div>
  );
}

function usageOf(used: number, limit: number) {
  if (!limit) return `${formatCompact(used)}, no limit`;
  return (
    <UsageBar fraction={used / limit}>
      {formatCompact(used)} of {formatCompact(limit)}
    </UsageBar>
  );
}

function Report({ health: h }: { health: Health }) {
  const [level, summary] = statuses[h.status];
  const unknown = h.missing?.length ? "The instances that responded report none." : "";
  return (
    <>
      <p class={level} role="status">
        <b>{h.tenant}:</b> {summary} {h.paused && "After a fault in Duramen, silence and lag are not measured. "}
        {h.merged && "There are too many clients to detect the silence of each. Use absent()."}
      </p>
      <PartialResultWarning members={h.missing} />
      {h.alerts.length > 0 && <h2>Alerts</h2>}
      {h.alerts.map(a => (
        <p key={a.name + a.summary} class={a.state === "firing" && !a.recovering ? "error" : "warning"}>
          <b>{a.name}</b> ({a.recovering ? "recovering" : a.state}): <Text>{a.summary}</Text>{" "}
          {a.runbook_url.startsWith("https://") && <a href={a.runbook_url}>Runbook</a>}
        </p>
      ))}

      <h2>Clients</h2>
      <Table
        rows={h.clients}
        columns={columns}
        id={c => `${c.credential} ${c.cluster}`}
        sort="state"
        name="sort_clients"
        empty={unknown || "No client has written current samples recently."}
      />
      {h.expiring_tokens.map(t => (
        <p key={t.credential} class="warning">
          A token of {t.credential} is in use, and expires in {formatRoughDuration(t.seconds)}.
        </p>
      ))}

      <h2>Rejected writes</h2>
      {h.rejections.map(r => (
        <Finding
          key={`${r.credential} ${r.reason}`}
          title={r.reason}
          facts={[
            r.credential,
            r.requests_per_minute && `${formatCount(r.requests_per_minute, "request")} per minute`,
            `last seen ${ago(r.age_seconds)}`,
          ]}
          example={r.example ?? accessErrors[r.reason]}
        />
      ))}
      {!h.rejections.length && <p class="dim">{unknown || "No recent write was rejected."}</p>}

      <h2>Rules, notifications and series</h2>
      {h.problems.map(p => (
        <Finding
          key={`${p.kind} ${p.reason}`}
          title={problemTitles[p.kind]?.(p.value) ?? p.kind}
          facts={[p.reason]}
          example={p.example}
        />
      ))}
      {!h.problems.length && <p class="dim">{unknown || "No problem is reported."}</p>}

      <h2>Limits</h2>
      <PropertyList
        items={{
          "Active series": usageOf(h.usage.active_series, h.usage.max_series),
          "Samples per second": usageOf(h.usage.samples_per_second, h.usage.ingestion_rate),
        }}
      />
      <p class="dim">
        {h.health_alerts ? "Alerts about lasting problems go to" : "limits.health_alerts is off, so no alerts go to"}{" "}
        the tenant's <a href={pageURL("alerts", { view: "receivers" })}>receivers</a>.
      </p>
    </>
  );
}

export default function DataHealth({ tenant }: { tenant: string }) {
  const { data, failure, reload } = useRequest(
    signal => fetchJSON<Health>("api/v1/data_health", {}, { signal }),
    [tenant],
    30,
  );
  if (failure) return <ErrorMessage failure={failure} onRetry={reload} />;
  return data ? <Report health={data} /> : null;
}
