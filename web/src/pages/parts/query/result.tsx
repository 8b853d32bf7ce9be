// Rendering of a query result as a scalar, a table, a line graph or heatmaps.
import { useMemo } from "preact/hooks";
import { parseValue } from "../../../api";
import { useRequest } from "../../../request";
import { formatCompact, escapeInvisible } from "../../../format";
import { formatTime } from "../../../time";
import { formatValue, unitOf } from "../../../unit";
import { useEditor } from "./field";
import { toHeatmaps, Heatmaps } from "./heatmap";
import { Legend, type LabelAction, type Entry } from "./legend";
import { fetchExemplars, fetchLastSampleTime } from "./overlays";
import { Plot, type Line } from "./plot";
import { maxDrawnSeries, type QueryResult } from "./run";
import { readTimeSettings, type PanelState } from "./state";

interface ResultProps {
  result: QueryResult;
  panel: PanelState;
  n: number;
  hidden: Set<number>;
  setHidden: (hidden: Set<number>) => void;
  onSelectRange: (start: number, end: number, shift: boolean) => void;
  onLabel: (action: LabelAction, label: string, value: string) => void;
}

export function ResultView({ result, panel, n, hidden, setHidden, onSelectRange, onLabel }: ResultProps) {
  const { rows, samples, text, span, receivedAt } = result;
  const entries = useMemo(
    () =>
      (samples ?? rows).map((row, n): Entry =>
        "values" in row && row.values
          ? span.end > span.start
            ? summaryEntry(n, row, span.end)
            : samplesEntry(n, row)
          : instantEntry(n, row as never),
      ),
    [result],
  );

  const heatmaps = useMemo(() => (samples ? [] : toHeatmaps(rows)), [result]);
  const drawnRows = useMemo(
    () =>
      new Set(
        rows.length <= maxDrawnSeries
          ? rows.keys()
          : entries
              .toSorted((a, b) => (b.values[2] ?? -Infinity) - (a.values[2] ?? -Infinity))
              .slice(0, maxDrawnSeries)
              .map(e => e.n),
      ),
    [entries],
  );

  const lines = useMemo(() => {
    const current = rows
      .map((row, color): Line => ({ row, color }))
      .filter(l => drawnRows.has(l.color) && !hidden.has(l.color));
    const before = new Map(result.earlier?.map(row => [JSON.stringify(row.metric), row]));
    return [
      ...current,
      ...current.flatMap((l): Line[] =>
        before.has(JSON.stringify(l.row.metric))
          ? [{ row: before.get(JSON.stringify(l.row.metric))!, color: l.color, earlier: true }]
          : [],
      ),
    ];
  }, [result, hidden, drawnRows]);

  const { data: lastSampleTime } = useRequest(
    signal => (samples || text !== undefined ? Promise.resolve(undefined) : fetchLastSampleTime(result, signal)),
    [result],
  );
  const { data: exemplars } = useRequest(
    signal => (panel.exemplars && !samples ? fetchExemplars(result, signal) : Promise.resolve(undefined)),
    [result, panel.exemplars],
  );
  const bundle = useEditor();
  const format = useMemo(() => {
    const { unit, perSecond } = bundle?.inferUnit(result.expr, unitOf) ?? { unit: "", perSecond: false };
    // The axis of a heatmap has the unit of the observations, not of their rate.
    const bucketUnit = unitOf(bundle?.selectors(result.expr)[0]?.metric ?? "");
    return (v: number | null | undefined) =>
      heatmaps.length ? formatValue(v, bucketUnit) : formatValue(v, unit, perSecond);
  }, [bundle, result.expr, heatmaps.length > 0]);

  if (text !== undefined) return <p class="scalar">{escapeInvisible(text)}</p>;
  if (samples || span.start === span.end) {
    return <Legend format={format} entries={entries} columns={["value"]} name={`g${n}.sort`} onLabel={onLabel} />;
  }

  if (heatmaps.length) {
    return (
      <Heatmaps
        format={format}
        heatmaps={heatmaps}
        span={span}
        receivedAt={receivedAt}
        lastSampleTime={lastSampleTime}
        exemplars={exemplars}
        onSelectRange={onSelectRange}
      />
    );
  }

  const onRowClick = (row: number, toggle: boolean) => {
    const otherRows = [...rows.keys()].filter(i => i !== row);
    const isOnlyVisible = !hidden.has(row) && otherRows.every(i => hidden.has(i));
    if (!toggle) return setHidden(new Set(isOnlyVisible ? [] : otherRows));
    const next = new Set(hidden);
    if (!next.delete(row)) next.add(row);
    setHidden(next);
  };

  return (
    <>
      <Plot
        format={format}
        lines={lines}
        span={span}
        stacked={panel.stacked}
        receivedAt={receivedAt}
        lastSampleTime={lastSampleTime}
        exemplars={exemplars}
        onSelectRange={onSelectRange}
      />
      {rows.length > maxDrawnSeries && (
        <p class="dim">The graph shows only the {maxDrawnSeries} series with the highest values.</p>
      )}
      <Legend
        format={format}
        entries={entries}
        columns={[readTimeSettings().end === undefined ? "now" : "at the end", "min", "max"]}
        name={`g${n}.sort`}
        hidden={hidden}
        onRowClick={onRowClick}
        onLabel={onLabel}
      />
    </>
  );
}

/**
 * summaryEntry returns a legend row with the last, minimum and maximum value of a series. The last value is
 * null if the series ends before end.
 */
function summaryEntry(n: number, { metric, values = [] }: QueryResult["rows"][number], end: number): Entry {
  let min = Infinity;
  let max = -Infinity;
  for (const [, text] of values) {
    const v = parseValue(text);
    if (v < min) min = v;
    if (v > max) max = v;
  }
  const last = values.at(-1);
  const hasValues = min <= max;
  const current = last && last[0] >= end - 0.001 ? parseValue(last[1]) : null;
  return { n, metric, values: [current, hasValues ? min : null, hasValues ? max : null] };
}

/** samplesEntry returns a table row that lists the last 20 samples of a range vector series. */
function samplesEntry(n: number, { metric, values = [] }: QueryResult["rows"][number]): Entry {
  const result = values.slice(-20).map(([t, v]) => `${v} @ ${formatTime(t, { timeStyle: "medium" })}`);
  return {
    n,
    metric,
    values: [values.length],
    text: (values.length > 20 ? `${values.length} samples, last 20: ` : "") + result.join(", "),
  };
}

/** instantEntry returns a table row for one sample of an instant vector. */
function instantEntry(n: number, { metric, value, histogram }: NonNullable<QueryResult["samples"]>[number]): Entry {
  if (value) return { n, metric, values: [parseValue(value[1])], text: value[1] };
  const { count = "0", sum = "0" } = histogram?.[1] ?? {};
  return {
    n,
    metric,
    values: [parseValue(count)],
    text: `count ${formatCompact(parseValue(count))}, mean ${formatCompact(parseValue(sum) / parseValue(count))}`,
  };
}
