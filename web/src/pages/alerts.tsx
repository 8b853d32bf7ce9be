// The Alerts page. It shows the state of alerting rules and any problems with rule evaluation.
import { useEffect } from "preact/hooks";
import { useRequest } from "../request";
import { formatCount, formatExact, escapeInvisible } from "../format";
import { ErrorMessage, SearchField, Text } from "../components";
import { Table } from "../table";
import { formatRoughDuration } from "../time";
import { getParam, setParams, useURL } from "../url";
import { NoRules } from "./parts/alerts/empty";
import { RuleDetails, LabelChips } from "./parts/alerts/details";
import { fetchRules, rank, formatEventTime, type RulesOverview, type AlertingRuleEntry } from "./parts/alerts/rules";

export { splitThreshold } from "./parts/alerts/threshold";

const levels = ["bad", "bad", "warn", "", "ok"];
const maxRows = 200;
const maxListed = 8;

/** truncateError keeps the start of a long error message, which is its most informative part. */
const truncateError = (text: string) => (text.length > 90 ? text.slice(0, 89) + "…" : text);

function RuleRow({ rule, open }: { rule: AlertingRuleEntry; open: boolean }) {
  const position = rank(rule);
  const n = rule.alerts?.length ?? 0;
  const summary = rule.alerts?.[0]?.annotations?.summary;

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
      {open && <RuleDetails rule={rule} />}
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

export default function Alerts() {
  useURL();
  const search = getParam("find");
  const open = getParam("open");
  const { data, failure, reload } = useRequest(fetchRules, [getParam("tenant")], d => (d.alerts.length ? 15 : 3));
  const rules = data?.alerts ?? [];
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
    return r.id === open || words.every(w => text.includes(w));
  });

  if (data && !rules.length && !data.recording.length && !data.warnings.length) {
    return (
      <>
        <ErrorMessage failure={failure} onRetry={reload} />
        <NoRules />
      </>
    );
  }

  return (
    <>
      <div class="row headline">
        <h1>Alerts</h1>
        {data && (
          <span role="status">
            <b class={firing ? "bad" : ""}>{formatExact(firing)} firing</b> · {formatExact(pending)} pending ·{" "}
            {formatExact(inactive)} inactive ·{" "}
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
      {data && !data.alertmanagers && rules.length > 0 && (
        <p class="warning">
          No Alertmanager is configured, so no notifications are sent. Set{" "}
          <code>-ruler.alertmanager-urls=http://…:9093</code>.
        </p>
      )}
      {data && <EvaluationProblems groups={data.late} />}
      {found.slice(0, maxRows).map(r => (
        <RuleRow key={r.id} rule={r} open={r.id === open} />
      ))}
      {found.length > maxRows && (
        <p class="dim">{formatExact(found.length - maxRows)} more not shown. Use the search to find them.</p>
      )}
      {data && !found.length && (
        <p class="dim">{rules.length ? "No alerts match the search." : "No alerting rules."}</p>
      )}
      {data && <RecordingRules rules={data.recording} />}
    </>
  );
}
