// The expanded view of an alerting rule: its graph, active alerts, annotations and definition.
import { parseValue } from "../../../api";
import type { Labels } from "../../../api";
import { exact, short, visible } from "../../../format";
import { colour } from "../../../graph";
import { Facts, Text } from "../../../parts";
import { about, ago, duration } from "../../../time";
import { link } from "../../../url";
import { Graph } from "./graph";
import { when, type Watch } from "./rules";

/** LabelChips shows labels as name=value pairs. It omits the pairs that are also in without. */
export function Labelled({ of = {}, without = {} }: { of?: Labels | undefined; without?: Labels }) {
  return (
    <>
      {Object.entries(of).filter(([l, v]) => without[l] !== v).map(([l, v]) => (
        <span key={l} class="label"><Text most={40}>{l}</Text>=<Text most={60}>{v}</Text></span>
      ))}
    </>
  );
}

/** priorityAnnotations are shown before all other annotations, in reverse order of this list. */
const first = ["description", "summary"];

/** Annotations shows the annotations of a rule or an alert. HTTP and HTTPS URLs become links. */
function Notes({ of = {} }: { of?: Labels | undefined }) {
  return (
    <>
      {Object.entries(of).sort(([a], [b]) => first.indexOf(b) - first.indexOf(a)).map(([name, v]) => (
        <p key={name} class="note">
          <span class="dim"><Text most={40}>{name}</Text></span>{" "}
          {/^https?:\/\/\S+$/.test(v) ? <a href={v} target="_blank" rel="noreferrer"><Text>{v}</Text></a> : <Text>{v}</Text>}
        </p>
      ))}
    </>
  );
}

const shown = 50;

export function Details({ rule }: { rule: Watch }) {
  const alerts = rule.alerts ?? [], own = { ...rule.labels, alertname: rule.name }, evaluated = Date.parse(rule.lastEvaluation);
  return (
    <div class="details">
      {rule.lastError && <p class="fault">{visible(rule.lastError)}</p>}
      {rule.state === "unknown" && (
        <p class="warning">State unknown: the rule has not been evaluated yet, or its ruler is unreachable.</p>
      )}
      <Graph rule={rule} />
      {alerts.slice(0, shown).map((a, i) => (
        <section key={JSON.stringify(a.labels)} class={a.state}>
          <p>
            <i class="swatch" style={{ "--tone": colour(i) }} /> <b>{short(parseValue(a.value))}</b> <Labelled of={a.labels} without={own} />{" "}
            <span class="dim">{a.state}{a.activeAt && `, active since ${when(a.activeAt)}`}</span>
          </p>
          <Notes of={a.annotations} />
        </section>
      ))}
      {alerts.length > shown && <p class="dim">and {exact(alerts.length - shown)} more</p>}
      {!alerts.length && <Notes of={rule.annotations} />}
      <Facts of={{
        Expression: <a class="mono" href={link("graph", { "g0.expr": rule.query, "g0.tab": 0 })}><Text>{rule.query}</Text></a>,
        For: rule.duration > 0 && duration(rule.duration),
        "Keep firing for": rule.keepFiringFor > 0 && duration(rule.keepFiringFor),
        Labels: Object.keys(rule.labels ?? {}).length > 0 && <Labelled of={rule.labels} />,
        Group: <><Text>{rule.group.name}</Text> in <Text>{rule.group.file}</Text>, every {duration(rule.group.interval)}</>,
        "Last evaluation": evaluated > 0 ? `${ago(evaluated)}, took ${about(rule.evaluationTime)}` : "never",
      }} />
    </div>
  );
}
