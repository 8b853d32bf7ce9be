// The sparkline of a tile.
import uPlot from "uplot";
import { useEffect, useRef } from "preact/hooks";
import type { RangeResult, Series } from "../../../api";
import { classicCells, quantiles } from "../../../buckets";
import { nativeCells, toColumns, toPlotData, drawHeatmap, isolatedPoints } from "../../../graph";
import type { Cell, QueryRange } from "../../../graph";
import { tileQuantile, type Kind } from "../../../tile";
import type { Palette } from "./palette";

/**
 * Drawing is a query result prepared for a sparkline. level is the line from which the tile takes its
 * displayed value.
 */
export interface Drawing {
  span: QueryRange;
  data: uPlot.AlignedData;
  cells?: Cell[];
  level: ArrayLike<number | null | undefined>;
}

/** toDrawing prepares the result of a tile's query for drawing. For a histogram, the level is the p99. */
export function toDrawing(kind: Kind, { result }: RangeResult, span: QueryRange): Drawing {
  if (kind === "native" || kind === "classic") {
    const [times] = toColumns([], span);
    const level = quantiles(result, tileQuantile, times);
    return {
      span,
      data: [times, level],
      cells: kind === "native" ? nativeCells(result[0]?.histograms ?? []) : classicCells(result),
      level,
    };
  }

  const order = (row: Series) =>
    row.metric.quantile ? -Number(row.metric.quantile) : ["avg", "min", "max"].indexOf(row.metric.of ?? "");
  const data = toColumns(
    [...result].sort((a, b) => order(a) - order(b)),
    span,
  );
  // Averages and quantiles are NaN while there are no observations. Show NaN only if there is no other value.
  const line = data[1] ?? [];
  if (kind === "gauge" && data[2]?.every((min, i) => Object.is(min, data[3]?.[i]))) data.splice(2); // No band to draw.
  const numbers = line.map(v => (Number.isNaN(v) ? null : v));
  return { span, data: toPlotData(data), level: numbers.some(v => v !== null) ? numbers : line };
}

function plotOptions(
  { span, data, cells }: Drawing,
  kind: Kind,
  palette: Palette,
  width: number,
  height: number,
): uPlot.Options {
  const line = (stroke: string, overrides: Partial<uPlot.Series> = {}): uPlot.Series => ({
    stroke,
    width: 1.5,
    points: { size: 4, fill: stroke, filter: (u, i, show) => (show ? null : isolatedPoints(u.data[i]!)) },
    ...overrides,
  });

  const lines = data.slice(1).map((_, i) => {
    if (cells) return line(palette.text, { width: 1, alpha: 0.75 });
    if (kind === "gauge" && i > 0) return line(palette.soft, { width: 1 });
    return line(
      i ? palette.extraLines[(i - 1) % palette.extraLines.length]! : palette.line,
      data.length === 2 ? { fill: palette.soft } : {},
    );
  });

  let y: uPlot.Scale = { range: (_, low, high) => paddedRange(low, high, kind !== "gauge") };
  if (cells?.length) {
    const edges: [number, number] = [
      cells.reduce((m, c) => Math.min(m, c.low), Infinity),
      cells.reduce((m, c) => Math.max(m, c.high), 0),
    ];
    y = { distr: 3, range: () => edges };
  }

  return {
    width,
    height,
    legend: { show: false },
    padding: [3, 2, 1, 0],
    axes: [{ show: false }, { show: false }],
    scales: { x: { time: true, range: () => [span.start, span.end] }, y },
    series: [{}, ...lines],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "tiles", setSeries: false }, points: { size: 6 } },
    ...(kind === "gauge" && data.length === 4 ? { bands: [{ series: [3, 2], fill: palette.soft }] } : {}),
    ...(cells?.length ? { hooks: { drawClear: [drawHeatmap(cells, span.step)] } } : {}),
  };
}

/** shadeRange returns a uPlot hook that fills the background of a time range. */
const shadeRange =
  ([from, to]: [number, number], color: string) =>
  (u: uPlot) => {
    const left = u.valToPos(from, "x", true);
    u.ctx.fillStyle = color;
    u.ctx.fillRect(left, u.bbox.top, u.valToPos(to, "x", true) - left, u.bbox.height);
  };

/**
 * paddedRange returns the range of the value axis. The padding is at least 2% of the value, so a nearly
 * constant gauge looks flat.
 */
function paddedRange(low: number | null, high: number | null, includeZero: boolean): [number, number] {
  if (low == null || high == null) return [0, 1];
  if (low >= 0 && (includeZero || low === high)) return [0, high * 1.08 || 1];
  const padding = Math.max((high - low) * 0.1, Math.abs(high) * 0.02, Number.MIN_VALUE);
  return low >= 0 && low < (high - low) * 0.6 ? [0, high + padding] : [low - padding, high + padding];
}

/**
 * Sparkline draws a graph that fills its container. onHover receives the index of the hovered point, which
 * is synchronized across tiles.
 */
export function Sparkline({
  drawing,
  kind,
  palette,
  highlight,
  onHover,
}: {
  drawing: Drawing;
  kind: Kind;
  palette: Palette;
  highlight?: [number, number] | undefined;
  onHover: (n: number | null) => void;
}) {
  const host = useRef<HTMLDivElement>(null);
  const hoverHandler = useRef(onHover);
  hoverHandler.current = onHover;

  useEffect(() => {
    const { clientWidth, clientHeight } = host.current!;
    const options = plotOptions(drawing, kind, palette, clientWidth, clientHeight);
    if (highlight) {
      options.hooks = { drawClear: [shadeRange(highlight, palette.highlight), ...(options.hooks?.drawClear ?? [])] };
    }
    options.hooks = {
      ...options.hooks,
      setCursor: [u => hoverHandler.current(u.cursor.left! >= 0 ? (u.cursor.idx ?? null) : null)],
    };
    const plot = new uPlot(options, drawing.data, host.current!);
    const observer = new ResizeObserver(
      () => host.current && plot.setSize({ width: host.current.clientWidth, height: host.current.clientHeight }),
    );
    observer.observe(host.current!);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [drawing, kind, palette, highlight?.[0], highlight?.[1]]);
  return <div class="spark" ref={host} />;
}
