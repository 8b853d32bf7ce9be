// The Alerts page. It shows the state of alerting rules and any problems with rule evaluation. Its other views
// manage the built-in Alertmanager.
import { useEffect, useMemo, useState } from "preact/hooks";
import { useRequest, type RequestState } from "../request";
import { formatCount, formatExact, escapeInvisible } from "../format";
import { ErrorMessage, LazyView, SearchField, Text } from "../components";
import { Table } from "../table";
import { formatRoughDuration } from "../time";
import { getParam, pageURL, setParams, useURL } from "../url";
import { NoRules } from "./parts/alerts/empty";
import { RuleDetails } from "./parts/alerts/details";
import { LabelChips } from "./parts/alerts/labels";
import { isMuted, matchAlerts, NoReceiver, OtherAlerts, type Routing } from "./parts/alerts/routing";
import {
  fetchAlertsWithMuting,
  fetchStatus,
  type RoutedAlert,
  type Status,
  type ViewProps,
} from "./parts/notifications/api";
import { fetchRules, rank, formatEventTime, type RulesOverview, type AlertingRuleEntry } from "./parts/alerts/rules";

export { splitThreshold } from "./parts/alerts/threshold";

const views: Record<string, string> = {
  "": "Alerts",
  silences: "Silences",
  receivers: "Receivers",
  route: "Route preview",
  history: "History",
};

const levels = ["bad", "bad", "warn", "", "ok"];
const maxRows = 200;
const maxListed = 8;

/** truncateError keeps the start of a long error message, which is its most informative part. */
const truncateError = (text: string) => (text.length > 90 ? text.slice(0, 89) + "…" : text);

function RuleRow({ rule, open, routing }: { rule: AlertingRuleEntry; open: boolean; routing?: Routing }) {
  const position = rank(rule);
  const n = rule.alerts?.length ?? 0;
  const summary = rule.alerts?.[0]?.annotations?.summary;
  const muted = rule.alerts?.filter(a => isMuted(routing?.byAlert.get(a))).length ?? 0;

  return (
    <>
      <button
        class={`alert ${rule.state}`}
        aria-expanded={open}
        onClick={() => setParams({ open: open ? "" : rule.id })}
      >
        <span class={`dot ${levels[position]}`} />
        <b>
          <Text maxLength={60}>{rule.name}</Text>
        </b>
        <span class="labels">
          <LabelChips labels={rule.labels} />
        </span>
        <span class="rule-state">
          {position > 0 || n > 0 ? rule.state : ""}
          {n > 0 && (
            <>
              {" "}
              · {formatCount(n, "series", "series")} · since {formatEventTime(rule.since)}
              {muted > 0 && ` · ${formatExact(muted)} muted`}
            </>
          )}
        </span>
        {position === 0 && !open && (
          <span class="summary bad">
            Evaluation failed: <Text>{truncateError(rule.lastError ?? "")}</Text>
          </span>
        )}
        {!open && summary && (
          <span class="summary">
            <Text maxLength={200}>{summary}</Text>
          </span>
        )}
      </button>
      {open && <RuleDetails rule={rule} routing={routing} />}
    </>
  );
}

/** EvaluationProblems lists the rule groups that are behind schedule or have missed evaluations. */
function EvaluationProblems({ groups }: { groups: RulesOverview["late"] }) {
  const behind = groups.filter(g => g.behind);
  const missed = groups.flatMap(g => g.missed!.map(m => ({ ...m, name: g.name })));
  const [worst] = behind;

  return (
    <>
      {worst && (
        <div class="error">
          <b>{formatCount(behind.length, "rule group")} behind schedule</b> by up to{" "}
          {formatRoughDuration(worst.behind_seconds!)}:{" "}
          {behind.slice(0, maxListed).map((g, i) => (
            <>
              {i > 0 && ", "}
              <Text maxLength={40}>{g.name}</Text>
            </>
          ))}
          {behind.length > maxListed && " and more"}
          <div>{escapeInvisible(worst.error)}</div>
        </div>
      )}
      {missed.length > 0 && (
        <div class="warning">
          <b>
            {formatCount(
              missed.reduce((n, m) => n + m.evaluations, 0),
              "evaluation",
            )}{" "}
            missed in the last 24 hours
          </b>
          {missed.slice(0, maxListed).map(m => (
            <div key={m.name + m.from}>
              <Text maxLength={40}>{m.name}</Text>, {formatEventTime(m.from)} to {formatEventTime(m.to)}:{" "}
              {escapeInvisible(m.reason)}
            </div>
          ))}
          {missed.length > maxListed && <div>and more</div>}
        </div>
      )}
    </>
  );
}

function RecordingRules({ rules }: { rules: RulesOverview["recording"] }) {
  const failing = rules.filter(r => r.health === "err");
  if (!rules.length) return null;
  return (
    <>
      <h2>Recording rules</h2>
      <p class="dim">
        {formatCount(rules.length, "rule")},{" "}
        {failing.length ? `${formatExact(failing.length)} failing:` : "none failing."}
      </p>
      {failing.length > 0 && (
        <Table
          rows={failing}
          id={r => `${r.group.file}/${r.group.name}/${r.name}/${r.query}`}
          sort="rule"
          columns={[
            { name: "rule", value: r => r.name, render: r => <Text maxLength={60}>{r.name}</Text> },
            {
              name: "group",
              value: r => r.group.name,
              render: r => <Text maxLength={40}>{r.group.name}</Text>,
              wideOnly: true,
            },
            {
              name: "error",
              value: r => r.lastError ?? "",
              render: r => <Text maxLength={300}>{r.lastError ?? ""}</Text>,
            },
          ]}
        />
      )}
    </>
  );
}

function AlertList({ status, builtIn }: { status: RequestState<Status>; builtIn: boolean }) {
  const receiver = getParam("receiver");
  const search = getParam("find");
  const open = getParam("open");
  const { data, failure, reload } = useRequest(fetchRules, [getParam("tenant")], d => (d.alerts.length ? 15 : 3));
  const rules = data?.alerts ?? [];

  // The rules do not wait for this request, so they are shown even if the Alertmanager fails.
  const routed = useRequest(async signal => (builtIn ? fetchAlertsWithMuting(signal) : undefined), [builtIn], 15);
  const routing = useMemo(
    () =>
      routed.data && !routed.failure
        ? matchAlerts(
            rules.flatMap(r => r.alerts ?? []),
            routed.data,
          )
        : undefined,
    [data, routed.data, routed.failure],
  );
  const hasReceiver = (a?: RoutedAlert) => a?.receivers.some(r => r.name === receiver);
  const routingFailure = routed.failure ?? (builtIn || data?.alertmanagers === 0 ? status.failure : undefined);
  const notices = (
    <>
      {routingFailure && (
        <p class="warning">
          Receivers and silences are unavailable: <Text maxLength={300}>{routingFailure.message}</Text>
        </p>
      )}
      {status.data?.source === "none" && <NoReceiver />}
    </>
  );

  const countInState = (state: string) => rules.filter(r => r.state === state).length;
  const failing = rules.filter(r => rank(r) === 0);
  const firing = countInState("firing");
  const pending = countInState("pending");
  const unknown = countInState("unknown");
  const inactive = countInState("inactive") - failing.filter(r => r.state === "inactive").length;
  useEffect(() => {
    document.title = `${firing ? `(${firing}) ` : ""}Alerts – Duramen`;
  }, [firing]);
  const words = search.toLowerCase().split(/\s+/);
  const found = rules.filter(r => {
    const text = [r.name, r.group.name, r.group.file, ...Object.entries(r.labels ?? {}).map(l => l.join("="))]
      .join(" ")
      .toLowerCase();
    const isRouted = !receiver || !routing || r.alerts?.some(a => hasReceiver(routing.byAlert.get(a)));
    return r.id === open || (isRouted && words.every(w => text.includes(w)));
  });
  const others = (routing?.others ?? []).filter(a => {
    const text = Object.entries(a.labels)
      .map(l => l.join("="))
      .join(" ")
      .toLowerCase();
    return (!receiver || hasReceiver(a)) && words.every(w => text.includes(w));
  });

  const incomplete = !!failure || !!data?.warnings.length;
  const hasNoRules = data && !rules.length && !data.recording.length && !incomplete;
  if (hasNoRules && !routing?.others.length) {
    return (
      <>
        <ErrorMessage failure={failure} onRetry={reload} />
        {notices}
        <NoRules builtIn={builtIn} />
      </>
    );
  }

  return (
    <>
      <div class="row headline">
        <h1>Alerts</h1>
        {data && (
          <span role="status">
            {incomplete && <b class="warn">{failure ? "Outdated" : "Incomplete"}: </b>}
            <b class={firing ? "bad" : ""}>{formatExact(firing)} firing</b> · {formatExact(pending)} pending ·{" "}
            {formatExact(inactive)} inactive ·{" "}
            {!!routing?.others.length && (
              <>
                <b class="bad">{formatExact(routing.others.length)} other firing</b> ·{" "}
              </>
            )}
            {unknown > 0 && (
              <>
                <b class="warn">{formatExact(unknown)} unknown</b> ·{" "}
              </>
            )}
            <span class={failing.length ? "bad" : ""}>{formatExact(failing.length)} failing</span>
          </span>
        )}
        <span class="grow" />
        <SearchField
          value={search}
          onInput={text => setParams({ find: text }, "replace")}
          placeholder="Search alerts"
        />
      </div>
      <ErrorMessage failure={failure} onRetry={reload} />
      {data?.warnings.map(w => (
        <p key={w} class="warning">
          {escapeInvisible(w)}
        </p>
      ))}
      {notices}
      {receiver && routing && (
        <p>
          Showing the alerts of the receiver{" "}
          <b>
            <Text maxLength={60}>{receiver}</Text>
          </b>
          . <a href={pageURL("alerts")}>Show all</a>
        </p>
      )}
      {data && <EvaluationProblems groups={data.late} />}
      {found.slice(0, maxRows).map(r => (
        <RuleRow key={r.id} rule={r} open={r.id === open} routing={routing} />
      ))}
      {found.length > maxRows && (
        <p class="dim">{formatExact(found.length - maxRows)} more not shown. Use the search to find them.</p>
      )}
      {data && !found.length && (
        <p class="dim">
          {rules.length ? "No alerts match the search." : incomplete ? "The rules are unknown." : "No alerting rules."}
        </p>
      )}
      {(data || failure) && <OtherAlerts alerts={others} />}
      {data && <RecordingRules rules={data.recording} />}
    </>
  );
}

function TenantAlerts({ view }: { view: string }) {
  const status = useRequest(fetchStatus, [view], view === "history" ? 5 : 15);
  const external = status.data?.source === "external";
  const builtIn = !!status.data && !external;
  // The receivers stay mounted after the first visit, so that a look at another view keeps unsaved input.
  const [visited] = useState(new Set<string>());
  visited.add(view);
  useEffect(() => {
    if (view) document.title = `${views[view]} – Duramen`;
  }, [view]);

  return (
    <>
      {(builtIn || view) && (
        <nav class="views" aria-label="Alerting">
          {Object.entries(views).map(([v, name]) => (
            <a key={v} href={pageURL("alerts", { view: v })} aria-current={v === view ? "page" : undefined}>
              {name}
            </a>
          ))}
        </nav>
      )}
      {external && view && (
        <p class="warning">
          This tenant's rules use an external Alertmanager. The settings on this page do not apply to their alerts.
        </p>
      )}
      {builtIn &&
        status.data?.problems?.map(p => (
          <p key={p} class="error">
            <Text>{p}</Text>
          </p>
        ))}
      {view && view !== "history" && <ErrorMessage failure={status.failure} />}
      {!view && <AlertList status={status} builtIn={builtIn} />}
      {view && view !== "receivers" && <LazyView<ViewProps> bundle="notifications" props={{ view, status }} />}
      {visited.has("receivers") && (
        <div hidden={view !== "receivers"}>
          <LazyView<ViewProps> bundle="receivers" props={{ view, status }} />
        </div>
      )}
    </>
  );
}

export default function Alerts() {
  useURL();
  const view = getParam("view");
  // The key discards data and unsaved forms when the tenant changes, so they cannot be saved to another tenant.
  return <TenantAlerts key={getParam("tenant")} view={Object.hasOwn(views, view) ? view : ""} />;
}
