// The line or stacked graph of a query result, with a tooltip and drag to zoom.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Labels, Series } from "../../../api";
import { seriesName, short, visible } from "../../../format";
import { whoami } from "../../../header";
import { axes, colour, colours, columns, drawable, resolve, type Span } from "../../../graph";
import { at } from "../../../time";

/** Line is a series in the graph. If earlier is set, it is the time-shifted series of a comparison. */
export interface Line {
  row: Series;
  /** color is the index of the series in the result, so hiding other series does not change it. */
  colour: number;
  earlier?: boolean;
  /** dimmed lines are drawn semi-transparent, as context for the other lines. */
  pale?: boolean;
}

/** Exemplar is an exemplar to mark in the graph. trace is its trace ID, or empty if it has none. */
export interface Dot {
  time: number;
  value: number;
  trace: string;
  labels: Labels;
}

export interface PlotProps {
  lines: Line[];
  span: Span;
  stacked: boolean;
  /**
   * lastSampleTime is the time of the last sample. The graph is shaded after it, because later values are
   * not backed by new data.
   */
  newest?: number | undefined;
  /** underlay is a uPlot hook that draws below the lines. */
  under?: (u: uPlot) => void;
  /** bound is a value that the value axis must include. */
  bound?: number | undefined;
  dots?: Dot[] | undefined;
  /** format formats a value in the unit of the result. */
  write: (v: number | null | undefined) => string;
  /** receivedAt is the performance.now() time at which the response arrived. */
  came: number;
  onSpan: (start: number, end: number, shift: boolean) => void;
}

/** useThemeKey returns a string that changes with the theme. A canvas must be redrawn when the key changes. */
export function useLook(): string {
  const [look, setLook] = useState("");
  useEffect(() => {
    const dark = matchMedia("(prefers-color-scheme: dark)");
    const now = () => setLook(`${dark.matches} ${document.documentElement.dataset.theme ?? ""}`);
    const theme = new MutationObserver(now);
    theme.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    dark.addEventListener("change", now);
    return () => {
      theme.disconnect();
      dark.removeEventListener("change", now);
    };
  }, []);
  return look;
}

/**
 * stack adds to each line the values of all later lines, so the first line is on top. Time-shifted lines
 * form a separate stack.
 */
function stack(data: uPlot.AlignedData, lines: Line[]): uPlot.AlignedData {
  const [times, ...values] = data as [number[], ...(number | null)[][]];
  for (let i = values.length - 2; i >= 0; i--) {
    const below = values[i + 1]!;
    if (lines[i]!.earlier === lines[i + 1]!.earlier)
      values[i] = values[i]!.map((v, t) => (v === null && below[t] === null ? null : (v ?? 0) + (below[t] ?? 0)));
  }
  return [times, ...values];
}

/**
 * isolatedPoints returns the indexes of samples with a gap on both sides. A line alone would not show these
 * samples.
 */
const lone = (line: ArrayLike<number | null | undefined>) =>
  Array.from({ length: line.length }, (_, i) => i).filter(i => line[i] != null && line[i - 1] == null && line[i + 1] == null);

/**
 * dragOptions returns uPlot options that call onSelectRange with the dragged time range and the state of
 * the Shift key.
 */
export function drag(onSpan: PlotProps["onSpan"]): Pick<uPlot.Options, "cursor" | "hooks"> {
  let shift = false;
  return {
    cursor: {
      drag: { x: true, y: false, setScale: false, dist: 4 },
      sync: { key: "query", setSeries: false, filters: { pub: type => type === "mousemove" || type === "mouseleave" } },
      bind: {
        mousedown: (_u, _el, handler) => e => {
          shift = e.shiftKey;
          return handler(e);
        },
        dblclick: () => () => null,
      },
    },
    hooks: {
      setSelect: [
        u => {
          const { left, width } = u.select;
          if (width < 4) return;
          u.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
          onSpan(u.posToVal(left, "x"), u.posToVal(left + width, "x"), shift);
        },
      ],
    },
  };
}

/** shadeAfter returns a uPlot hook that shades and labels the graph after the last sample. */
export function shade(newest: number | undefined): (u: uPlot) => void {
  const tone = resolve("var(--dim)");
  return u => {
    const { left, top, width, height } = u.bbox;
    if (newest === undefined) return;
    const from = Math.max(left, u.valToPos(newest, "x", true));
    if (from >= left + width - 1) return;
    u.ctx.save();
    u.ctx.globalAlpha = 0.13;
    u.ctx.fillStyle = tone;
    u.ctx.fillRect(from, top, left + width - from, height);
    const text = `Last sample ${at(newest, { timeStyle: "short" })}`;
    const scale = devicePixelRatio;
    u.ctx.font = `${12 * scale}px system-ui, sans-serif`;
    u.ctx.textAlign = "right";
    u.ctx.textBaseline = "top";
    u.ctx.globalAlpha = 1;
    u.ctx.fillText(text, left + width - 6 * scale, top + 5 * scale);
    u.ctx.restore();
  };
}

/**
 * drawExemplars adds exemplar markers to a graph. height maps a value to a vertical position from 0 to 1.
 * If the server has a trace URL, the markers link to traces.
 */
export async function mark(u: uPlot, dots: Dot[], { start, end }: Span, height: (value: number) => number) {
  if (!dots.length) return;
  const { trace_url: url } = await whoami();
  u.over.append(
    ...dots
      .filter(d => d.time >= start && d.time <= end)
      .map(({ time, value, trace, labels }) => {
        const dot = document.createElement("a");
        dot.className = "exemplar";
        dot.style.left = `${(100 * (time - start)) / (end - start)}%`;
        dot.style.bottom = `${100 * Math.max(0, Math.min(1, height(value)))}%`;
        dot.title = `${at(time, { timeStyle: "medium" })}  ${short(value)}  ${visible(seriesName(labels))}`;
        if (url && trace)
          Object.assign(dot, { href: url.replace("{trace_id}", encodeURIComponent(trace)), target: "_blank", rel: "noreferrer" });
        return dot;
      }),
  );
}

/**
 * usePlot mounts a uPlot in the returned host element and tracks its width. It recreates the plot when the
 * inputs or the theme change.
 */
export function usePlot(make: (host: HTMLElement) => uPlot, inputs: unknown[]) {
  const host = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const look = useLook();
  useLayoutEffect(() => {
    const u = (plot.current = make(host.current!));
    const size = new ResizeObserver(() => {
      const width = host.current?.clientWidth ?? 0;
      if (width && width !== u.width) u.setSize({ width, height: u.height });
    });
    size.observe(host.current!);
    return () => {
      size.disconnect();
      u.destroy();
    };
  }, [...inputs, look]);
  return { host, plot };
}

export const height = () => (innerWidth < 720 ? 250 : 340);

const none: Dot[] = [];

interface Under {
  index: number;
  left: number;
  top: number;
  nearest: number | null;
}

export function Plot({ lines, span, stacked, newest, dots = none, came, onSpan, write, under: paint, bound }: PlotProps) {
  const [under, setUnder] = useState<Under | null>(null);
  const latest = useRef(onSpan);
  latest.current = onSpan;
  const data = useMemo(
    () =>
      columns(
        lines.map(l => l.row),
        span,
      ),
    [lines, span],
  );
  const { host } = usePlot(
    where => {
      const panel = resolve("var(--panel)");
      const dragged = drag((...range) => latest.current(...range));
      const strokes = Array.from({ length: colours }, (_, n) => resolve(colour(n)));
      const fills = stacked ? strokes.map(s => resolve(`color-mix(in srgb, ${s} 45%, ${panel})`)) : [];
      let nearest: number | null = null;
      const u = new uPlot(
        {
          width: where.clientWidth,
          height: height(),
          legend: { show: false },
          axes: axes(write),
          padding: [12, 20, 0, 0],
          scales: {
            x: { range: () => [span.start, span.end > span.start ? span.end : span.start + 1] },
            ...(bound === undefined
              ? {}
              : { y: { range: (_, low, high) => uPlot.rangeNum(Math.min(low ?? bound, bound), Math.max(high ?? bound, bound), 0.1, true) } }),
          },
          focus: { alpha: lines.length > 1 ? 0.25 : 1 },
          series: [
            {},
            ...lines.map((l): uPlot.Series => {
              const stroke = strokes[l.colour % strokes.length]!;
              return {
                stroke,
                width: l.earlier ? 1.25 : 1.75,
                ...(l.earlier ? { dash: [5, 5], alpha: 0.75 } : l.pale ? { alpha: 0.35 } : {}),
                ...(stacked && !l.earlier ? { fill: fills[l.colour % fills.length]! } : {}),
                points: { size: 5, fill: stroke, filter: (_u, i, show) => (show ? null : lone(u.data[i]!)) },
              };
            }),
          ],
          cursor: { ...dragged.cursor!, focus: { prox: stacked ? 1e6 : 24 }, points: { size: 7 } },
          hooks: {
            ...dragged.hooks,
            drawAxes: [shade(newest), ...(paint ? [paint] : [])],
            setSeries: [
              (_, i) => {
                nearest = i === null ? null : i - 1;
              },
            ],
            setCursor: [
              u => {
                const { idx, left = -1, top = 0 } = u.cursor;
                setUnder(idx == null || left < 0 || !u.cursor.event ? null : { index: idx, left, top, nearest });
              },
            ],
          },
        },
        stacked ? stack(drawable(data), lines) : drawable(data),
        where,
      );
      performance.measure("graph", { start: came });
      // Exemplar values belong to single events and do not share the scale of the lines, so draw them at the bottom.
      void mark(u, dots, span, () => 0);
      return u;
    },
    [data, stacked, newest, dots, write, paint, bound],
  );
  return (
    <div class="plot" ref={host}>
      {under && <Tip write={write} under={under} lines={lines} data={data} width={host.current?.clientWidth ?? 0} />}
    </div>
  );
}

/**
 * tooltipPosition places a tooltip on the side of the cursor that has more room. left is the cursor
 * position in pixels, measured from the value axis.
 */
export function beside(left: number, width: number): Record<string, string> {
  const x = left + 56;
  return x > width / 2 ? { right: `${width - x + 14}px` } : { left: `${x + 14}px` };
}

const listed = 9;

/**
 * Tooltip lists the values at the cursor in descending order. A long list is cut to the entries around the
 * nearest line.
 */
function Tip({
  write,
  under,
  lines,
  data,
  width,
}: {
  write: PlotProps["write"];
  under: Under;
  lines: Line[];
  data: uPlot.AlignedData;
  width: number;
}) {
  const values = lines.map((line, i) => ({ line, i, value: data[i + 1]?.[under.index] })).filter(v => v.value != null);
  values.sort((a, b) => b.value! - a.value!);
  const place = values.findIndex(v => v.i === under.nearest);
  const from = Math.max(0, Math.min(place - 4, values.length - listed));
  const same = new Set(
    Object.keys(lines[0]?.row.metric ?? {}).filter(
      l => lines.length > 1 && lines.every(x => x.row.metric[l] === lines[0]!.row.metric[l]),
    ),
  );
  return (
    <div class="tip" style={beside(under.left, width)}>
      <b>{at(data[0][under.index]!, { dateStyle: "medium", timeStyle: "medium" })}</b>
      {values.slice(from, from + listed).map(({ line, i, value }) => (
        <div key={i} class={i === under.nearest ? "nearest" : ""}>
          <i class={line.earlier ? "swatch earlier" : "swatch"} style={{ "--tone": colour(line.colour) }} />
          <bdi>{visible(seriesName(line.row.metric, same)).replace(/^\{(.*)\}$/, "$1") || "value"}</bdi>
          <span>{write(value)}</span>
        </div>
      ))}
      {values.length > listed && <div class="dim">{values.length} series in total</div>}
      {!values.length && <div class="dim">No data</div>}
    </div>
  );
}
