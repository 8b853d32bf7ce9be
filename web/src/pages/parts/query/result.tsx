// Rendering of a query result as a scalar, a table, a line graph or heatmaps.
import { useMemo } from "preact/hooks";
import { parseValue } from "../../../api";
import { useAsk } from "../../../ask";
import { short, visible } from "../../../format";
import { at } from "../../../time";
import { measured, unitOf } from "../../../unit";
import { useEditor } from "./field";
import { heats, Heats } from "./heat";
import { Legend, type Change, type Entry } from "./legend";
import { exemplars, newest } from "./marks";
import { Plot, type Line } from "./plot";
import { drawn, type Shown } from "./run";
import { times, type One } from "./state";

interface ResultProps {
  shown: Shown;
  one: One;
  n: number;
  hidden: Set<number>;
  setHidden: (hidden: Set<number>) => void;
  onSpan: (start: number, end: number, shift: boolean) => void;
  onLabel: (change: Change, label: string, value: string) => void;
}

export function ResultOf({ shown, one, n, hidden, setHidden, onSpan, onLabel }: ResultProps) {
  const { rows, samples, text, span, came } = shown;
  const entries = useMemo(
    () =>
      (samples ?? rows).map((row, n): Entry =>
        "values" in row && row.values
          ? span.end > span.start
            ? summary(n, row, span.end)
            : listing(n, row)
          : single(n, row as never),
      ),
    [shown],
  );
  const maps = useMemo(() => (samples ? [] : heats(rows)), [shown]);
  const drawnRows = useMemo(
    () =>
      new Set(
        rows.length <= drawn
          ? rows.keys()
          : entries
              .toSorted((a, b) => (b.values[2] ?? -Infinity) - (a.values[2] ?? -Infinity))
              .slice(0, drawn)
              .map(e => e.n),
      ),
    [entries],
  );
  const lines = useMemo(() => {
    const now = rows.map((row, colour): Line => ({ row, colour })).filter(l => drawnRows.has(l.colour) && !hidden.has(l.colour));
    const before = new Map(shown.earlier?.map(row => [JSON.stringify(row.metric), row]));
    return [
      ...now,
      ...now.flatMap((l): Line[] =>
        before.has(JSON.stringify(l.row.metric))
          ? [{ row: before.get(JSON.stringify(l.row.metric))!, colour: l.colour, earlier: true }]
          : [],
      ),
    ];
  }, [shown, hidden, drawnRows]);
  const { data: last } = useAsk(
    signal => (samples || text !== undefined ? Promise.resolve(undefined) : newest(shown, signal)),
    [shown],
  );
  const { data: dots } = useAsk(
    signal => (one.exemplars && !samples ? exemplars(shown, signal) : Promise.resolve(undefined)),
    [shown, one.exemplars],
  );
  const bundle = useEditor();
  const write = useMemo(() => {
    const { unit, perSecond } = bundle?.measure(shown.expr, unitOf) ?? { unit: "", perSecond: false };
    // The axis of a heatmap has the unit of the observations, not of their rate.
    const edges = unitOf(bundle?.selectors(shown.expr)[0]?.metric ?? "");
    return (v: number | null | undefined) => (maps.length ? measured(v, edges) : measured(v, unit, perSecond));
  }, [bundle, shown.expr, maps.length > 0]);
  if (text !== undefined) return <p class="scalar">{visible(text)}</p>;
  if (samples || span.start === span.end)
    return <Legend write={write} entries={entries} columns={["value"]} name={`g${n}.sort`} onLabel={onLabel} />;
  if (maps.length) return <Heats write={write} of={maps} span={span} came={came} newest={last} dots={dots} onSpan={onSpan} />;
  const choose = (row: number, control: boolean) => {
    const others = [...rows.keys()].filter(i => i !== row);
    const alone = !hidden.has(row) && others.every(i => hidden.has(i));
    if (!control) return setHidden(new Set(alone ? [] : others));
    const next = new Set(hidden);
    if (!next.delete(row)) next.add(row);
    setHidden(next);
  };
  return (
    <>
      <Plot write={write} lines={lines} span={span} stacked={one.stacked} came={came} newest={last} dots={dots} onSpan={onSpan} />
      {rows.length > drawn && <p class="dim">The graph shows only the {drawn} series with the highest values.</p>}
      <Legend
        write={write}
        entries={entries}
        columns={[times().end === undefined ? "now" : "at the end", "min", "max"]}
        name={`g${n}.sort`}
        hidden={hidden}
        onRow={choose}
        onLabel={onLabel}
      />
    </>
  );
}

/**
 * summaryEntry returns a legend row with the last, minimum and maximum value of a series. The last value is
 * null if the series ends before end.
 */
function summary(n: number, { metric, values = [] }: Shown["rows"][number], end: number): Entry {
  let min = Infinity;
  let max = -Infinity;
  for (const [, text] of values) {
    const v = parseValue(text);
    if (v < min) min = v;
    if (v > max) max = v;
  }
  const last = values.at(-1);
  const some = min <= max;
  const current = last && last[0] >= end - 0.001 ? parseValue(last[1]) : null;
  return { n, metric, values: [current, some ? min : null, some ? max : null] };
}

/** samplesEntry returns a table row that lists the last 20 samples of a range vector series. */
function listing(n: number, { metric, values = [] }: Shown["rows"][number]): Entry {
  const shown = values.slice(-20).map(([t, v]) => `${v} @ ${at(t, { timeStyle: "medium" })}`);
  return {
    n,
    metric,
    values: [values.length],
    text: (values.length > 20 ? `${values.length} samples, last 20: ` : "") + shown.join(", "),
  };
}

/** instantEntry returns a table row for one sample of an instant vector. */
function single(n: number, { metric, value, histogram }: NonNullable<Shown["samples"]>[number]): Entry {
  if (value) return { n, metric, values: [parseValue(value[1])], text: value[1] };
  const { count = "0", sum = "0" } = histogram?.[1] ?? {};
  return {
    n,
    metric,
    values: [parseValue(count)],
    text: `count ${short(parseValue(count))}, mean ${short(parseValue(sum) / parseValue(count))}`,
  };
}
