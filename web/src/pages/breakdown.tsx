// The breakdown dialog. It finds the label values, such as one endpoint, that account for a metric's change.
import { useEffect, useRef } from "preact/hooks";
import { RequestError, fetchPrometheus, type RangeResult } from "../api";
import { useRequest } from "../request";
import { formatSeries } from "../format";
import { toColumns } from "../graph";
import { ErrorMessage, Text } from "../components";
import { Table } from "../table";
import { rateLag, breakdownQuery, seriesNameOf, type Metric } from "../tile";
import { formatTime, formatDuration } from "../time";
import { formatValue } from "../unit";
import { navigate, pageURL } from "../url";
import { formatURLTime } from "./parts/query/state";
import type { TileContext } from "./parts/metrics/load";
import { changeOf, changeFactor, minScore, type Change } from "./parts/metrics/change";

interface LabelChange {
  label: string;
  value: string;
  change: Change;
}

/** limits bounds the number of labels in a breakdown and the number of values per label. */
const limits = { labels: 12, values: 100 };

/**
 * fetchBreakdown groups a metric by each of its labels. It returns the label values that changed, with the
 * largest change first.
 */
async function fetchBreakdown(
  metric: Metric,
  { span, filters, limiter }: TileContext,
  range: [number, number],
  signal: AbortSignal,
): Promise<LabelChange[]> {
  const selector = formatSeries({ __name__: seriesNameOf(metric), ...filters });
  const { start, end, step } = span;
  const { data: labels } = await fetchPrometheus<string[]>("labels", { "match[]": selector, start, end }, { signal });

  const found = await Promise.all(
    labels
      .filter(l => !["__name__", "le", "quantile"].includes(l) && !(l in filters))
      .slice(0, limits.labels)
      .map(async label => {
        const {
          data: { result },
        } = await limiter.run(
          () =>
            fetchPrometheus<RangeResult>(
              "query_range",
              {
                query: breakdownQuery(metric, label, filters, step),
                start,
                end,
                step,
                limit: limits.values,
              },
              { signal },
            ),
          signal,
        );

        if (result.length < 2) return []; // A single value is the same as the whole metric.
        const [times, ...lines] = toColumns(result, span);
        return lines.map((line, i) => ({
          label,
          value: result[i]!.metric[label] ?? "",
          change: changeOf(times, line, range, rateLag(metric, step)),
        }));
      }),
  );

  return found
    .flat()
    .filter(p => p.change.score >= minScore)
    .sort((a, b) => changeFactor(b.change) - changeFactor(a.change));
}

/**
 * Breakdown lists the label values of a metric that changed. Clicking a row opens the Query page with one
 * line per value of that label.
 */
export default function Breakdown({ metric, context, range, onClose }: BreakdownProps) {
  const { data, failure, busy } = useRequest(
    signal => fetchBreakdown(metric, context, range, signal),
    [metric.name, ...range],
  );
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  const format = (v: number | null) => formatValue(v, metric.unit, metric.kind === "counter");
  const { span, filters } = context;

  const open = ({ label }: LabelChange) =>
    navigate(
      pageURL("graph", {
        "g0.expr": breakdownQuery(metric, label, filters, span.step),
        "g0.fit": 1,
        "g0.range_input": formatDuration(span.end - span.start),
        "g0.end_input": formatURLTime(span.end),
      }),
    );

  return (
    <dialog
      ref={dialog}
      class="breakdown"
      onClose={onClose}
      onClick={e => e.target === e.currentTarget && e.currentTarget.close()}
      aria-label="Breakdown by label"
    >
      <h2>
        Changes in <Text maxLength={60}>{metric.name}</Text> by label
      </h2>
      {failure instanceof RequestError && <ErrorMessage failure={failure} />}
      {busy && <p class="dim">Comparing label values…</p>}
      {data && (
        <Table
          rows={data}
          id={p => JSON.stringify([p.label, p.value])}
          name="part"
          onRowClick={open}
          empty="No individual label value accounts for the change."
          columns={[
            {
              name: "part",
              heading: "Label",
              value: p => p.label + p.value,
              render: p => (
                <>
                  <Text maxLength={30}>{p.label}</Text>=
                  <b>
                    <Text maxLength={60}>{p.value || '""'}</Text>
                  </b>
                </>
              ),
            },
            { name: "before", value: p => p.change.before ?? 0, render: p => format(p.change.before) },
            { name: "then", heading: "During", value: p => p.change.inside ?? 0, render: p => format(p.change.inside) },
            {
              name: "since",
              value: p => p.change.since ?? 0,
              render: p => (p.change.since ? formatTime(p.change.since, { hour: "2-digit", minute: "2-digit" }) : "–"),
            },
          ]}
        />
      )}
      <p class="row end">
        <button onClick={() => dialog.current?.close()}>Close</button>
      </p>
    </dialog>
  );
}

export interface BreakdownProps {
  metric: Metric;
  context: TileContext;
  range: [number, number];
  onClose: () => void;
}
