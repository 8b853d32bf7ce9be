// The form of the Query page that creates an alerting rule from a query.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { fetchPrometheus, fetchText, parseValue, type RangeResult, type Series } from "../api";
import { ErrorMessage, Text } from "../components";
import { useRequest } from "../request";
import { formatDuration, parseDuration } from "../time";
import { getParam, navigate, pageURL } from "../url";
import { isCondition, joinThreshold, splitComparison } from "./parts/alerts/threshold";
import { Field, Form, SelectField, useAction } from "./parts/form";
import { ThresholdGraph } from "./parts/newalert/graph";
import { Backtest, Notifies } from "./parts/newalert/preview";
import { parseLabels } from "./parts/notifications/matchers";
import type { PlotProps } from "./parts/query/plot";
import { maxSeries, type QueryResult } from "./parts/query/run";

export { isCondition, joinThreshold, splitComparison };

export interface NewAlertProps extends Pick<PlotProps, "onSelectRange"> {
  result?: QueryResult;
  /** outdated is true if result does not belong to the current query, because that is running or has failed. */
  outdated: boolean;
  onClose: () => void;
}

const namespace = "web-ui";

const operators: Record<string, string> = {
  ">": "Above",
  ">=": "At or above",
  "<": "Below",
  "<=": "At or below",
  "==": "Equal to",
  "!=": "Not equal to",
  "": "Any result",
};

/** With the default query offset and group wait, this interval delivers a notification within 2 minutes. */
const defaultInterval = "30s";

/** suggestThreshold returns a round value in the upper part of the graph. */
function suggestThreshold(rows: Series[]): number {
  const values = rows
    .flatMap(r => r.values ?? [])
    .map(([, v]) => parseValue(v))
    .filter(Number.isFinite);
  if (!values.length) return 0;
  const min = values.reduce((a, b) => Math.min(a, b));
  const max = values.reduce((a, b) => Math.max(a, b));
  return Number((min + 0.8 * (max - min)).toPrecision(3));
}

/**
 * saveRule stores a rule in a new group, and returns its ID on the Alerts page. The rules API replaces a group
 * with the same name and has no conditional write. The random suffix ensures that no other group is replaced.
 */
async function saveRule(rule: { alert: string }, interval: string, suffix: string): Promise<string> {
  const name = `${rule.alert}-${suffix}`;
  const tenant = getParam("tenant"); // The user can switch tenants between the two requests.
  const filter = { type: "alert", "rule_name[]": rule.alert, exclude_alerts: "true" };
  const { data } = await fetchPrometheus<{ groups: { name: string }[] }>("rules", filter, { method: "GET" });
  if (data.groups.some(g => g.name !== name))
    throw new Error(`An alert named ${rule.alert} already exists. Choose another name.`);

  await fetchText(`prometheus/config/v1/rules/${namespace}`, {}, { tenant, json: { name, interval, rules: [rule] } });
  return `${namespace}/${name}/${rule.alert}`;
}

function AlertForm({ result, outdated, onSelectRange, onClose }: Required<NewAlertProps>) {
  const [draft, setDraft] = useState({
    name: "",
    operator: ">",
    threshold: "",
    for: "5m",
    interval: defaultInterval,
    labels: "",
    summary: "",
  });
  const setter = (name: keyof typeof draft) => (value: string) => setDraft(d => ({ ...d, [name]: value }));
  const [suffix] = useState(() => crypto.getRandomValues(new Uint32Array(1))[0]!.toString(36));
  const action = useAction();

  // If the query already has a threshold, the graph must also show the samples on its other side.
  const query = splitComparison(result.expr);
  const graph = useRequest(
    async signal => {
      if (!query.operator) return result;
      const params = { ...result.span, query: query.expr, limit: maxSeries };
      return { ...result, rows: (await fetchPrometheus<RangeResult>("query_range", params, { signal })).data.result };
    },
    [result],
  );
  const suggested = useRef(draft.operator + draft.threshold);
  useLayoutEffect(() => {
    // A change of the query keeps a condition that the user has set, unless the query has its own.
    if (!query.operator && draft.operator + draft.threshold !== suggested.current) return;
    // A query without a result is usually a condition, such as absent(up).
    const operator = query.operator ?? (result.hasData && !isCondition(result.expr) ? ">" : "");
    const threshold = String(query.bound ?? suggestThreshold(result.rows));
    suggested.current = operator + threshold;
    setDraft(d => ({ ...d, operator, threshold }));
  }, [result.expr, result.type]);

  const threshold = draft.operator && draft.threshold.trim() ? Number(draft.threshold) : NaN;
  const pending = parseDuration(draft.for.trim() || "0");
  const interval = parseDuration(draft.interval.trim());
  const labels = parseLabels(draft.labels);
  const problems = {
    threshold: !!draft.operator && !Number.isFinite(threshold) && "Enter a number.",
    for: isNaN(pending) && "Enter a duration such as 5m.",
    interval: !(interval >= 1) && "Enter at least 1s.",
    labels: !labels && 'Enter name="value" pairs, separated by commas.',
  };
  const valid = !Object.values(problems).some(Boolean);
  const rule = {
    alert: draft.name.trim() || "NewAlert",
    expr: draft.operator ? joinThreshold(query.expr, draft.operator, threshold) : result.expr,
    for: formatDuration(pending),
    labels,
  };

  const save = async () => {
    const annotated = { ...rule, ...(draft.summary && { annotations: { summary: draft.summary } }) };
    navigate(pageURL("alerts", { open: await saveRule(annotated, formatDuration(interval), suffix) }));
  };

  return (
    <>
      <ErrorMessage failure={graph.failure} onRetry={graph.reload} />
      {graph.data?.rows.some(r => r.histograms) && (
        <p class="warning">
          A histogram never crosses a threshold. Apply a function such as <code>histogram_quantile()</code> first.
        </p>
      )}
      {graph.data && (
        <ThresholdGraph
          rows={graph.data.rows}
          span={graph.data.span}
          receivedAt={graph.data.receivedAt}
          operator={draft.operator}
          threshold={threshold}
          onChange={value => setter("threshold")(String(value))}
          onSelectRange={onSelectRange}
        />
      )}
      <Form class="new-alert" onSubmit={() => action.run(save)}>
        <div class="fields">
          <Field
            label="Name"
            width="full"
            required
            value={draft.name}
            onInput={setter("name")}
            placeholder="HighErrorRate"
          />
          <SelectField label="Condition" choices={operators} value={draft.operator} onSelect={setter("operator")} />
          {draft.operator && (
            <Field
              label="Threshold"
              value={draft.threshold}
              onInput={setter("threshold")}
              hint="Or drag the line."
              problem={problems.threshold}
            />
          )}
          <Field
            label="For"
            value={draft.for}
            onInput={setter("for")}
            hint="Time until the alert fires."
            problem={problems.for}
          />
          <Field
            label="Evaluate every"
            value={draft.interval}
            onInput={setter("interval")}
            problem={problems.interval}
          />
          <Field
            label="Labels"
            width="half"
            mono
            value={draft.labels}
            onInput={setter("labels")}
            placeholder='severity="page"'
            hint="Optional. Routes match on labels."
            problem={problems.labels}
          />
          <Field
            label="Summary"
            width="half"
            value={draft.summary}
            onInput={setter("summary")}
            placeholder="{{ $labels.instance }} is at {{ $value }}"
            hint="Optional."
          />
        </div>
        <aside>
          {valid ? (
            <>
              <p class="mono">
                <Text maxLength={300}>{rule.expr.replace(/\s*\n\s*/g, " ")}</Text>
              </p>
              <Backtest rule={rule} interval={formatDuration(interval)} />
              {graph.data && (
                <Notifies series={graph.data.rows.map(r => r.metric)} labels={{ ...labels, alertname: rule.alert }} />
              )}
            </>
          ) : (
            <p class="dim">Correct the form to see a preview.</p>
          )}
        </aside>
        <footer>
          {action.error}
          <div class="row">
            <button class="main" disabled={!valid || outdated || action.busy}>
              Save alert
            </button>
            <button type="button" onClick={onClose}>
              Cancel
            </button>
          </div>
        </footer>
      </Form>
    </>
  );
}

export default function NewAlert({ result, ...props }: NewAlertProps) {
  // The form stays mounted after a failed query, so that a typo in the query does not discard the input.
  const last = useRef(result);
  last.current = result ?? last.current;
  return last.current ? <AlertForm result={last.current} {...props} /> : null;
}
