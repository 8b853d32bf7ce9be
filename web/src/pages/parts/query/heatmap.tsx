// Heatmaps of native histograms and of results grouped by le.
import { useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Labels, Series } from "../../../api";
import { classicCells } from "../../../buckets";
import { formatExact, formatSeries, formatCompact, escapeInvisible } from "../../../format";
import { makeAxes, nativeCells, drawHeatmap, logAxis, type Cell, type QueryRange } from "../../../graph";
import { formatTime } from "../../../time";
import { commonLabels } from "./legend";
import { tooltipPosition, dragOptions, plotHeight, drawExemplars, shadeAfter, usePlot, type PlotProps } from "./plot";

/** HeatmapData holds the labels and cells of one histogram. */
export interface HeatmapData {
  metric: Labels;
  cells: Cell[];
}

/** toHeatmaps returns one heatmap per histogram. It returns an empty list if any series is not part of a histogram. */
export function toHeatmaps(rows: Series[]): HeatmapData[] {
  if (rows.length && rows.every(r => r.histograms)) {
    return rows.map(r => ({ metric: r.metric, cells: nativeCells(r.histograms!) }));
  }
  if (rows.length < 2 || !rows.every(r => r.metric.le !== undefined && r.values)) return [];
  const byLabels = new Map<string, { metric: Labels; rows: Series[] }>();
  for (const row of rows) {
    const { le: _, ...metric } = row.metric;
    const group = byLabels.get(formatSeries(metric)) ?? { metric, rows: [] };
    group.rows.push(row);
    byLabels.set(formatSeries(metric), group);
  }

  const all = [...byLabels.values()].map(({ metric, rows }) => ({ metric, cells: classicCells(rows) }));
  // Empty heatmaps go last.
  return [...all.filter(h => h.cells.length), ...all.filter(h => !h.cells.length)];
}

type SharedPlotProps = Pick<PlotProps, "lastSampleTime" | "exemplars" | "receivedAt" | "onSelectRange" | "format">;

const maxHeatmaps = 12;

/** Heatmaps draws a single heatmap at full size, or several heatmaps in a grid. */
export function Heatmaps({ heatmaps, ...rest }: { heatmaps: HeatmapData[]; span: QueryRange } & SharedPlotProps) {
  const [showAll, setShowAll] = useState(false);
  const same = commonLabels(heatmaps);
  const common = new Set(Object.keys(same));

  return (
    <>
      {common.size > 0 && (
        <p class="common">
          <span class="dim">Common labels: </span>
          <bdi class="mono">{escapeInvisible(formatSeries(same))}</bdi>
        </p>
      )}
      <div class={heatmaps.length > 1 ? "heatmaps" : ""}>
        {heatmaps.slice(0, showAll ? heatmaps.length : maxHeatmaps).map(h => (
          <Heatmap
            key={formatSeries(h.metric)}
            heatmap={h}
            name={heatmaps.length > 1 ? formatSeries(h.metric, common) : ""}
            {...rest}
          />
        ))}
      </div>
      {heatmaps.length > maxHeatmaps && !showAll && (
        <button class="more" onClick={() => setShowAll(true)}>
          Show {formatExact(heatmaps.length - maxHeatmaps)} more
        </button>
      )}
    </>
  );
}

function Heatmap({
  heatmap,
  name,
  span,
  lastSampleTime,
  exemplars,
  receivedAt,
  onSelectRange,
  format,
}: { heatmap: HeatmapData; name: string; span: QueryRange } & SharedPlotProps) {
  const [hover, setHover] = useState<{ cell: Cell | undefined; left: number; time: number } | null>(null);
  const latest = useRef(onSelectRange);
  latest.current = onSelectRange;

  const columns = useMemo(() => {
    const found = new Map<number, Cell[]>();
    for (const c of heatmap.cells) {
      const column = Math.round((c.time - span.start) / span.step);
      found.set(column, [...(found.get(column) ?? []), c]);
    }
    return found;
  }, [heatmap, span]);

  const { host } = usePlot(
    container => {
      const low = heatmap.cells.reduce((m, c) => Math.min(m, c.low), Infinity);
      const high = heatmap.cells.reduce((m, c) => Math.max(m, c.high), 0);
      const bounds = low < high ? [low, high] : [0.1, 10];
      const dragged = dragOptions((...range) => latest.current(...range));
      const [times, values] = makeAxes(format);

      const u = new uPlot(
        {
          width: container.clientWidth,
          height: name ? 180 : plotHeight(),
          legend: { show: false },
          axes: [times!, logAxis(values!)],
          padding: [12, 20, 0, 0],
          scales: {
            x: { range: () => [span.start, span.end] },
            y: { distr: 3, range: () => bounds as [number, number] },
          },
          series: [{}, { stroke: "transparent", points: { show: false } }],
          cursor: { ...dragged.cursor!, points: { show: false } },
          hooks: {
            ...dragged.hooks,
            draw: [drawHeatmap(heatmap.cells, span.step), shadeAfter(lastSampleTime)],
            setCursor: [
              u => {
                const { left = -1, top = 0 } = u.cursor;
                if (left < 0 || !u.cursor.event) return setHover(null);
                const time = u.posToVal(left, "x");
                const value = u.posToVal(top, "y");
                const column = Math.ceil((time - span.start) / span.step);
                setHover({
                  left,
                  time: span.start + column * span.step,
                  cell: columns.get(column)?.find(c => c.low < value && value <= c.high),
                });
              },
            ],
          },
        },
        [[span.start, span.end], bounds],
        container,
      );

      performance.measure("graph", { start: receivedAt });
      void drawExemplars(u, exemplars ?? [], span, v => Math.log(v / bounds[0]!) / Math.log(bounds[1]! / bounds[0]!));
      return u;
    },
    [heatmap, span, lastSampleTime, exemplars, name, format],
  );

  return (
    <figure>
      {name && (
        <figcaption>
          <bdi>{escapeInvisible(name)}</bdi>
        </figcaption>
      )}
      <div class="plot" ref={host}>
        {hover && (
          <div class="tip" style={tooltipPosition(hover.left, host.current?.clientWidth ?? 0)}>
            <b>{formatTime(hover.time, { dateStyle: "medium", timeStyle: "medium" })}</b>
            {hover.cell ? (
              <div>
                <bdi>
                  {format(hover.cell.low)} to {format(hover.cell.high)}
                </bdi>
                <span>{formatCompact(hover.cell.count)}</span>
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
