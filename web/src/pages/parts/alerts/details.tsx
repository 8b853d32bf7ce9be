// The expanded view of an alerting rule: its graph, active alerts, annotations and definition.
import { parseValue } from "../../../api";
import { formatExact, formatCompact, escapeInvisible } from "../../../format";
import { seriesColor } from "../../../graph";
import { PropertyList, Text } from "../../../components";
import { formatRoughDuration, formatAgo, formatDuration } from "../../../time";
import { pageURL } from "../../../url";
import { RuleGraph } from "./graph";
import { Annotations, LabelChips } from "./labels";
import { AlertRouting, type Routing } from "./routing";
import { formatEventTime, type AlertingRuleEntry } from "./rules";

const maxAlerts = 50;

export function RuleDetails({ rule, routing }: { rule: AlertingRuleEntry; routing?: Routing }) {
  const alerts = rule.alerts ?? [];
  const ruleLabels = { ...rule.labels, alertname: rule.name };
  const evaluated = Date.parse(rule.lastEvaluation);

  return (
    <div class="details">
      {rule.lastError && <p class="error">{escapeInvisible(rule.lastError)}</p>}
      {rule.state === "unknown" && (
        <p class="warning">State unknown: the rule has not been evaluated yet, or its ruler is unreachable.</p>
      )}
      <RuleGraph rule={rule} />
      {alerts.slice(0, maxAlerts).map((a, i) => (
        <section key={JSON.stringify(a.labels)} class={a.state}>
          <p>
            <i class="swatch" style={{ "--tone": seriesColor(i) }} /> <b>{formatCompact(parseValue(a.value))}</b>{" "}
            <LabelChips labels={a.labels} without={ruleLabels} />{" "}
            <span class="dim">
              {a.state}
              {a.activeAt && `, active since ${formatEventTime(a.activeAt)}`}
            </span>
          </p>
          <Annotations annotations={a.annotations} />
          {routing && <AlertRouting labels={a.labels} routed={routing.byAlert.get(a)} />}
        </section>
      ))}
      {alerts.length > maxAlerts && <p class="dim">and {formatExact(alerts.length - maxAlerts)} more</p>}
      {!alerts.length && <Annotations annotations={rule.annotations} />}
      <PropertyList
        items={{
          Expression: (
            <a class="mono" href={pageURL("graph", { "g0.expr": rule.query, "g0.tab": 0 })}>
              <Text>{rule.query}</Text>
            </a>
          ),
          For: rule.duration > 0 && formatDuration(rule.duration),
          "Keep firing for": rule.keepFiringFor > 0 && formatDuration(rule.keepFiringFor),
          Labels: Object.keys(rule.labels ?? {}).length > 0 && <LabelChips labels={rule.labels} />,
          Group: (
            <>
              <Text>{rule.group.name}</Text> in <Text>{rule.group.file}</Text>, every{" "}
              {formatDuration(rule.group.interval)}
            </>
          ),
          "Last evaluation":
            evaluated > 0 ? `${formatAgo(evaluated)}, took ${formatRoughDuration(rule.evaluationTime)}` : "never",
        }}
      />
    </div>
  );
}
