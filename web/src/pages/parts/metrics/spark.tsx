// The sparkline of a tile.
import uPlot from "uplot";
import { useEffect, useRef } from "preact/hooks";
import type { Result, Series } from "../../../api";
import { bucketCells, quantiles } from "../../../buckets";
import { cells, columns, drawable, heat, type Cell, type Span } from "../../../graph";
import { share, type Kind } from "../../../tile";
import type { Paints } from "./paints";

/**
 * Drawing is a query result prepared for a sparkline. level is the line from which the tile takes its
 * displayed value.
 */
export interface Drawing {
  span: Span;
  data: uPlot.AlignedData;
  cells?: Cell[];
  level: ArrayLike<number | null | undefined>;
}

/** toDrawing prepares the result of a tile's query for drawing. For a histogram, the level is the p99. */
export function draw(kind: Kind, { result }: Result, span: Span): Drawing {
  if (kind === "native" || kind === "classic") {
    const [times] = columns([], span);
    const level = quantiles(result, share, times);
    return {
      span,
      data: [times, level],
      cells: kind === "native" ? cells(result[0]?.histograms ?? []) : bucketCells(result),
      level,
    };
  }
  const order = (row: Series) =>
    row.metric.quantile ? -Number(row.metric.quantile) : ["avg", "min", "max"].indexOf(row.metric.of ?? "");
  const data = columns(
    [...result].sort((a, b) => order(a) - order(b)),
    span,
  );
  // Averages and quantiles are NaN while there are no observations. Show NaN only if there is no other value.
  const line = data[1] ?? [];
  const numbers = line.map(v => (Number.isNaN(v) ? null : v));
  return { span, data: drawable(data), level: numbers.some(v => v !== null) ? numbers : line };
}

function options({ span, data, cells: of }: Drawing, kind: Kind, paint: Paints, width: number, height: number): uPlot.Options {
  const line = (stroke: string, more: Partial<uPlot.Series> = {}): uPlot.Series => ({
    stroke,
    width: 1.5,
    points: { size: 3 },
    ...more,
  });
  const lines = data.slice(1).map((_, i) => {
    if (of) return line(paint.text, { width: 1, alpha: 0.75 });
    if (kind === "gauge" && i > 0) return line(paint.soft, { width: 1 });
    return line(i ? paint.more[(i - 1) % paint.more.length]! : paint.line, data.length === 2 ? { fill: paint.soft } : {});
  });
  let y: uPlot.Scale = { range: (_, low, high) => frame(low, high, kind !== "gauge") };
  if (of?.length) {
    const edges: [number, number] = [
      of.reduce((m, c) => Math.min(m, c.low), Infinity),
      of.reduce((m, c) => Math.max(m, c.high), 0),
    ];
    y = { distr: 3, range: () => edges };
  }
  return {
    width,
    height,
    legend: { show: false },
    padding: [3, 0, 1, 0],
    axes: [{ show: false }, { show: false }],
    scales: { x: { time: true, range: () => [span.start, span.end] }, y },
    series: [{}, ...lines],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "tiles", setSeries: false }, points: { size: 6 } },
    ...(kind === "gauge" && data.length === 4 ? { bands: [{ series: [3, 2], fill: paint.soft }] } : {}),
    ...(of?.length ? { hooks: { drawClear: [heat(of, span.step)] } } : {}),
  };
}

/** shadeRange returns a uPlot hook that fills the background of a time range. */
const shade =
  ([from, to]: [number, number], colour: string) =>
  (u: uPlot) => {
    const left = u.valToPos(from, "x", true);
    u.ctx.fillStyle = colour;
    u.ctx.fillRect(left, u.bbox.top, u.valToPos(to, "x", true) - left, u.bbox.height);
  };

/**
 * paddedRange returns the range of the value axis. The padding is at least 2% of the value, so a nearly
 * constant gauge looks flat.
 */
function frame(low: number | null, high: number | null, zero: boolean): [number, number] {
  if (low == null || high == null) return [0, 1];
  if (low >= 0 && (zero || low === high)) return [0, high * 1.08 || 1];
  const room = Math.max((high - low) * 0.1, Math.abs(high) * 0.02, Number.MIN_VALUE);
  return low >= 0 && low < (high - low) * 0.6 ? [0, high + room] : [low - room, high + room];
}

/**
 * Sparkline draws a graph that fills its container. onHover receives the index of the hovered point, which
 * is synchronized across tiles.
 */
export function Spark({
  drawing,
  kind,
  paint,
  mark,
  onPoint,
}: {
  drawing: Drawing;
  kind: Kind;
  paint: Paints;
  mark?: [number, number] | undefined;
  onPoint: (n: number | null) => void;
}) {
  const host = useRef<HTMLDivElement>(null);
  const point = useRef(onPoint);
  point.current = onPoint;
  useEffect(() => {
    const { clientWidth, clientHeight } = host.current!;
    const how = options(drawing, kind, paint, clientWidth, clientHeight);
    if (mark) how.hooks = { drawClear: [shade(mark, paint.mark), ...(how.hooks?.drawClear ?? [])] };
    how.hooks = { ...how.hooks, setCursor: [u => point.current(u.cursor.left! >= 0 ? (u.cursor.idx ?? null) : null)] };
    const plot = new uPlot(how, drawing.data, host.current!);
    const size = new ResizeObserver(
      () => host.current && plot.setSize({ width: host.current.clientWidth, height: host.current.clientHeight }),
    );
    size.observe(host.current!);
    return () => {
      size.disconnect();
      plot.destroy();
    };
  }, [drawing, kind, paint, mark?.[0], mark?.[1]]);
  return <div class="spark" ref={host} />;
}
