// The Alerts page. It shows the state of alerting rules and any problems with rule evaluation.
import { useEffect } from "preact/hooks";
import { useAsk } from "../ask";
import { count, exact, visible } from "../format";
import { Fault, Find, Text } from "../parts";
import { Table } from "../table";
import { about } from "../time";
import { param, setParams, useURL } from "../url";
import { Begin } from "./parts/alerts/begin";
import { Details, Labelled } from "./parts/alerts/details";
import { known, rank, when, type Known, type Watch } from "./parts/alerts/rules";

export { threshold } from "./parts/alerts/threshold";

const levels = ["bad", "bad", "warn", "", "ok"];
const shown = 200;
const few = 8;

/** truncateError keeps the start of a long error message, which is its most informative part. */
const begin = (text: string) => (text.length > 90 ? text.slice(0, 89) + "…" : text);

function Row({ rule, open }: { rule: Watch; open: boolean }) {
  const place = rank(rule), n = rule.alerts?.length ?? 0, summary = rule.alerts?.[0]?.annotations?.summary;
  return (
    <>
      <button class={`alert ${rule.state}`} aria-expanded={open} onClick={() => setParams({ open: open ? "" : rule.id })}>
        <span class={`dot ${levels[place]}`} />
        <b><Text most={60}>{rule.name}</Text></b>
        <span class="labels"><Labelled of={rule.labels} /></span>
        <span class="says">
          {place > 0 || n > 0 ? rule.state : ""}
          {n > 0 && <> · {count(n, "series", "series")} · since {when(rule.since)}</>}
        </span>
        {place === 0 && !open && <span class="summary bad">Evaluation failed: <Text>{begin(rule.lastError ?? "")}</Text></span>}
        {!open && summary && <span class="summary"><Text most={200}>{summary}</Text></span>}
      </button>
      {open && <Details rule={rule} />}
    </>
  );
}

/** EvaluationProblems lists the rule groups that are behind schedule or have missed evaluations. */
function Late({ of }: { of: Known["late"] }) {
  const behind = of.filter(g => g.behind), missed = of.flatMap(g => g.missed!.map(m => ({ ...m, name: g.name }))), [worst] = behind;
  return (
    <>
      {worst && (
        <div class="fault">
          <b>{count(behind.length, "rule group")} behind schedule</b> by up to {about(worst.behind_seconds!)}:{" "}
          {behind.slice(0, few).map((g, i) => <>{i > 0 && ", "}<Text most={40}>{g.name}</Text></>)}{behind.length > few && " and more"}
          <div>{visible(worst.error)}</div>
        </div>
      )}
      {missed.length > 0 && (
        <div class="warning">
          <b>{count(missed.reduce((n, m) => n + m.slots, 0), "evaluation")} missed in the last 24 hours</b>
          {missed.slice(0, few).map(m => (
            <div key={m.name + m.from}><Text most={40}>{m.name}</Text>, {when(m.from)} to {when(m.to)}: {visible(m.reason)}</div>
          ))}
          {missed.length > few && <div>and more</div>}
        </div>
      )}
    </>
  );
}

function Recording({ of }: { of: Known["recording"] }) {
  const failing = of.filter(r => r.health === "err");
  if (!of.length) return null;
  return (
    <>
      <h2>Recording rules</h2>
      <p class="dim">{count(of.length, "rule")}, {failing.length ? `${exact(failing.length)} failing:` : "none failing."}</p>
      {failing.length > 0 && <Table rows={failing} id={r => `${r.group.file}/${r.group.name}/${r.name}/${r.query}`} sort="rule" columns={[
        { name: "rule", value: r => r.name, show: r => <Text most={60}>{r.name}</Text> },
        { name: "group", value: r => r.group.name, show: r => <Text most={40}>{r.group.name}</Text>, wide: true },
        { name: "error", value: r => r.lastError ?? "", show: r => <Text most={300}>{r.lastError ?? ""}</Text> },
      ]} />}
    </>
  );
}

export default function Alerts() {
  useURL();
  const find = param("find"), open = param("open"), { data, failure, again } = useAsk(known, [param("tenant")], d => (d.alerts.length ? 15 : 3));
  const all = data?.alerts ?? [], are = (state: string) => all.filter(r => r.state === state).length, failing = all.filter(r => rank(r) === 0);
  const firing = are("firing"), unknown = are("unknown"), quiet = are("inactive") - failing.filter(r => r.state === "inactive").length;
  useEffect(() => {
    document.title = `${firing ? `(${firing}) ` : ""}Alerts – Duramen`;
  }, [firing]);
  const words = find.toLowerCase().split(/\s+/), found = all.filter(r => {
    const text = [r.name, r.group.name, r.group.file, ...Object.entries(r.labels ?? {}).map(l => l.join("="))].join(" ").toLowerCase();
    return r.id === open || words.every(w => text.includes(w));
  });
  if (data && !all.length && !data.recording.length && !data.warnings.length) return <><Fault failure={failure} again={again} /><Begin /></>;
  return (
    <>
      <div class="row headline">
        <h1>Alerts</h1>
        {data && (
          <span role="status">
            <b class={firing ? "bad" : ""}>{exact(firing)} firing</b> · {exact(are("pending"))} pending · {exact(quiet)} inactive ·{" "}
            {unknown > 0 && <><b class="warn">{exact(unknown)} unknown</b> · </>}
            <span class={failing.length ? "bad" : ""}>{exact(failing.length)} failing</span>
          </span>
        )}
        <span class="grow" />
        <Find value={find} onInput={text => setParams({ find: text }, "replace")} placeholder="Search alerts" />
      </div>
      <Fault failure={failure} again={again} />
      {data?.warnings.map(w => <p key={w} class="warning">{visible(w)}</p>)}
      {data && !data.told && all.length > 0 && (
        <p class="warning">
No Alertmanager is configured, so no notifications are sent. Set <code>-ruler.alertmanager-urls=http://…:9093</code>.
        </p>
      )}
      {data && <Late of={data.late} />}
      {found.slice(0, shown).map(r => <Row key={r.id} rule={r} open={r.id === open} />)}
      {found.length > shown && <p class="dim">{exact(found.length - shown)} more not shown. Use the search to find them.</p>}
      {data && !found.length && <p class="dim">{all.length ? "No alerts match the search." : "No alerting rules."}</p>}
      {data && <Recording of={data.recording} />}
    </>
  );
}
