// Heatmaps of native histograms and of results grouped by le.
import { useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Labels, Series } from "../../../api";
import { bucketCells } from "../../../buckets";
import { exact, seriesName, short, visible } from "../../../format";
import { axes, cells, heat, logarithmic, type Cell, type Span } from "../../../graph";
import { at } from "../../../time";
import { shared } from "./legend";
import { beside, drag, height, mark, shade, usePlot, type PlotProps } from "./plot";

/** HeatmapData holds the labels and cells of one histogram. */
export interface Heat {
  metric: Labels;
  cells: Cell[];
}

/** toHeatmaps returns one heatmap per histogram. It returns an empty list if any series is not part of a histogram. */
export function heats(rows: Series[]): Heat[] {
  if (rows.length && rows.every(r => r.histograms)) return rows.map(r => ({ metric: r.metric, cells: cells(r.histograms!) }));
  if (rows.length < 2 || !rows.every(r => r.metric.le !== undefined && r.values)) return [];
  const found = new Map<string, { metric: Labels; rows: Series[] }>();
  for (const row of rows) {
    const { le: _, ...metric } = row.metric;
    const one = found.get(seriesName(metric)) ?? { metric, rows: [] };
    one.rows.push(row);
    found.set(seriesName(metric), one);
  }
  const all = [...found.values()].map(({ metric, rows }) => ({ metric, cells: bucketCells(rows) }));
  // Empty heatmaps go last.
  return [...all.filter(h => h.cells.length), ...all.filter(h => !h.cells.length)];
}

const most = 12;

/** Heatmaps draws a single heatmap at full size, or several heatmaps in a grid. */
export function Heats({
  of,
  ...rest
}: { of: Heat[]; span: Span } & Pick<PlotProps, "newest" | "dots" | "came" | "onSpan" | "write">) {
  const [all, setAll] = useState(false);
  const same = shared(of);
  const common = new Set(Object.keys(same));
  return (
    <>
      {common.size > 0 && (
        <p class="common">
          <span class="dim">Common labels: </span>
          <bdi class="mono">{visible(seriesName(same))}</bdi>
        </p>
      )}
      <div class={of.length > 1 ? "heats" : ""}>
        {of.slice(0, all ? of.length : most).map(h => (
          <One key={seriesName(h.metric)} of={h} name={of.length > 1 ? seriesName(h.metric, common) : ""} {...rest} />
        ))}
      </div>
      {of.length > most && !all && (
        <button class="more" onClick={() => setAll(true)}>
          Show {exact(of.length - most)} more
        </button>
      )}
    </>
  );
}

function One({
  of,
  name,
  span,
  newest,
  dots,
  came,
  onSpan,
  write,
}: { of: Heat; name: string; span: Span } & Pick<PlotProps, "newest" | "dots" | "came" | "onSpan" | "write">) {
  const [under, setUnder] = useState<{ cell: Cell | undefined; left: number; time: number } | null>(null);
  const latest = useRef(onSpan);
  latest.current = onSpan;
  const columns = useMemo(() => {
    const found = new Map<number, Cell[]>();
    for (const c of of.cells) {
      const column = Math.round((c.time - span.start) / span.step);
      found.set(column, [...(found.get(column) ?? []), c]);
    }
    return found;
  }, [of, span]);
  const { host } = usePlot(
    where => {
      const low = of.cells.reduce((m, c) => Math.min(m, c.low), Infinity);
      const high = of.cells.reduce((m, c) => Math.max(m, c.high), 0);
      const bounds = low < high ? [low, high] : [0.1, 10];
      const dragged = drag((...range) => latest.current(...range));
      const [times, values] = axes(write);
      const u = new uPlot(
        {
          width: where.clientWidth,
          height: name ? 180 : height(),
          legend: { show: false },
          axes: [times!, logarithmic(values!)],
          padding: [12, 20, 0, 0],
          scales: { x: { range: () => [span.start, span.end] }, y: { distr: 3, range: () => bounds as [number, number] } },
          series: [{}, { stroke: "transparent", points: { show: false } }],
          cursor: { ...dragged.cursor!, points: { show: false } },
          hooks: {
            ...dragged.hooks,
            draw: [heat(of.cells, span.step), shade(newest)],
            setCursor: [
              u => {
                const { left = -1, top = 0 } = u.cursor;
                if (left < 0 || !u.cursor.event) return setUnder(null);
                const time = u.posToVal(left, "x");
                const value = u.posToVal(top, "y");
                const column = Math.ceil((time - span.start) / span.step);
                setUnder({
                  left,
                  time: span.start + column * span.step,
                  cell: columns.get(column)?.find(c => c.low < value && value <= c.high),
                });
              },
            ],
          },
        },
        [[span.start, span.end], bounds],
        where,
      );
      performance.measure("graph", { start: came });
      void mark(u, dots ?? [], span, v => Math.log(v / bounds[0]!) / Math.log(bounds[1]! / bounds[0]!));
      return u;
    },
    [of, span, newest, dots, name, write],
  );
  return (
    <figure>
      {name && (
        <figcaption>
          <bdi>{visible(name)}</bdi>
        </figcaption>
      )}
      <div class="plot" ref={host}>
        {under && (
          <div class="tip" style={beside(under.left, host.current?.clientWidth ?? 0)}>
            <b>{at(under.time, { dateStyle: "medium", timeStyle: "medium" })}</b>
            {under.cell ? (
              <div>
                <bdi>
                  {write(under.cell.low)} to {write(under.cell.high)}
                </bdi>
                <span>{short(under.cell.count)}</span>
              </div>
            ) : (
              <div class="dim">No observations</div>
            )}
          </div>
        )}
      </div>
    </figure>
  );
}
