// The line or stacked graph of a query result, with a tooltip and drag to zoom.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { Labels, Series } from "../../../api";
import { formatSeries, formatCompact, escapeInvisible } from "../../../format";
import { whoami } from "../../../header";
import {
  isolatedPoints,
  makeAxes,
  seriesColor,
  paletteSize,
  toColumns,
  toPlotData,
  resolveColor,
  type QueryRange,
} from "../../../graph";
import { formatTime } from "../../../time";

/** Line is a series in the graph. If earlier is set, it is the time-shifted series of a comparison. */
export interface Line {
  row: Series;
  /** color is the index of the series in the result, so hiding other series does not change it. */
  color: number;
  earlier?: boolean;
  /** dimmed lines are drawn semi-transparent, as context for the other lines. */
  dimmed?: boolean;
}

/** Exemplar is an exemplar to mark in the graph. trace is its trace ID, or empty if it has none. */
export interface Exemplar {
  time: number;
  value: number;
  trace: string;
  labels: Labels;
}

export interface PlotProps {
  lines: Line[];
  span: QueryRange;
  stacked: boolean;
  /**
   * lastSampleTime is the time of the last sample. The graph is shaded after it, because later values are
   * not backed by new data.
   */
  lastSampleTime?: number | undefined;
  /** underlay is a uPlot hook that draws below the lines. */
  underlay?: (u: uPlot) => void;
  /** bound is a value that the value axis must include. */
  bound?: number | undefined;
  /** height is in pixels. By default it depends on the width of the window. */
  height?: number;
  exemplars?: Exemplar[] | undefined;
  /** format formats a value in the unit of the result. */
  format: (v: number | null | undefined) => string;
  /** receivedAt is the performance.now() time at which the response arrived. */
  receivedAt: number;
  onSelectRange: (start: number, end: number, shift: boolean) => void;
}

/** useThemeKey returns a string that changes with the theme. A canvas must be redrawn when the key changes. */
function useThemeKey(): string {
  const [themeKey, setThemeKey] = useState("");
  useEffect(() => {
    const dark = matchMedia("(prefers-color-scheme: dark)");
    const update = () => setThemeKey(`${dark.matches} ${document.documentElement.dataset.theme ?? ""}`);
    const theme = new MutationObserver(update);
    theme.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    dark.addEventListener("change", update);
    return () => {
      theme.disconnect();
      dark.removeEventListener("change", update);
    };
  }, []);
  return themeKey;
}

/**
 * stack adds to each line the values of all later lines, so the first line is on top. Time-shifted lines
 * form a separate stack.
 */
function stack(data: uPlot.AlignedData, lines: Line[]): uPlot.AlignedData {
  const [times, ...values] = data as [number[], ...(number | null)[][]];
  for (let i = values.length - 2; i >= 0; i--) {
    const below = values[i + 1]!;
    if (lines[i]!.earlier === lines[i + 1]!.earlier) {
      values[i] = values[i]!.map((v, t) => (v === null && below[t] === null ? null : (v ?? 0) + (below[t] ?? 0)));
    }
  }
  return [times, ...values];
}

/**
 * dragOptions returns uPlot options that call onSelectRange with the dragged time range and the state of
 * the Shift key.
 */
export function dragOptions(onSelectRange: PlotProps["onSelectRange"]): Pick<uPlot.Options, "cursor" | "hooks"> {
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
          onSelectRange(u.posToVal(left, "x"), u.posToVal(left + width, "x"), shift);
        },
      ],
    },
  };
}

/** shadeAfter returns a uPlot hook that shades and labels the graph after the last sample. */
export function shadeAfter(lastSampleTime: number | undefined): (u: uPlot) => void {
  const color = resolveColor("var(--dim)");
  return u => {
    const { left, top, width, height } = u.bbox;
    if (lastSampleTime === undefined) return;
    const from = Math.max(left, u.valToPos(lastSampleTime, "x", true));
    if (from >= left + width - 1) return;
    u.ctx.save();
    u.ctx.globalAlpha = 0.13;
    u.ctx.fillStyle = color;
    u.ctx.fillRect(from, top, left + width - from, height);
    const text = `Last sample ${formatTime(lastSampleTime, { timeStyle: "short" })}`;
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
export async function drawExemplars(
  u: uPlot,
  exemplars: Exemplar[],
  { start, end }: QueryRange,
  height: (value: number) => number,
) {
  if (!exemplars.length) return;
  const { trace_url: url } = await whoami();
  u.over.append(
    ...exemplars
      .filter(d => d.time >= start && d.time <= end)
      .map(({ time, value, trace, labels }) => {
        const marker = document.createElement("a");
        marker.className = "exemplar";
        marker.style.left = `${(100 * (time - start)) / (end - start)}%`;
        marker.style.bottom = `${100 * Math.max(0, Math.min(1, height(value)))}%`;
        marker.title = [
          formatTime(time, { timeStyle: "medium" }),
          formatCompact(value),
          escapeInvisible(formatSeries(labels)),
        ].join("  ");
        if (url && trace) {
          Object.assign(marker, {
            href: url.replace("{trace_id}", encodeURIComponent(trace)),
            target: "_blank",
            rel: "noreferrer",
          });
        }
        return marker;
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
  const themeKey = useThemeKey();

  useLayoutEffect(() => {
    const u = (plot.current = make(host.current!));
    const observer = new ResizeObserver(() => {
      const width = host.current?.clientWidth ?? 0;
      if (width && width !== u.width) u.setSize({ width, height: u.height });
    });
    observer.observe(host.current!);
    return () => {
      observer.disconnect();
      u.destroy();
    };
  }, [...inputs, themeKey]);
  return { host, plot };
}

export const plotHeight = () => (innerWidth < 720 ? 250 : 340);

const noExemplars: Exemplar[] = [];

interface Hover {
  index: number;
  left: number;
  top: number;
  nearest: number | null;
}

export function Plot({
  lines,
  span,
  stacked,
  lastSampleTime,
  exemplars = noExemplars,
  receivedAt,
  onSelectRange,
  format,
  underlay,
  bound,
  height,
}: PlotProps) {
  const [hover, setHover] = useState<Hover | null>(null);
  const latest = useRef(onSelectRange);
  latest.current = onSelectRange;

  const data = useMemo(
    () =>
      toColumns(
        lines.map(l => l.row),
        span,
      ),
    [lines, span],
  );

  const { host } = usePlot(
    container => {
      const panel = resolveColor("var(--panel)");
      const dragged = dragOptions((...range) => latest.current(...range));
      const strokes = Array.from({ length: paletteSize }, (_, n) => resolveColor(seriesColor(n)));
      const fills = stacked ? strokes.map(s => resolveColor(`color-mix(in srgb, ${s} 45%, ${panel})`)) : [];
      let nearest: number | null = null;

      const u = new uPlot(
        {
          width: container.clientWidth,
          height: height ?? plotHeight(),
          legend: { show: false },
          axes: makeAxes(format),
          padding: [12, 20, 0, 0],
          scales: {
            x: { range: () => [span.start, span.end > span.start ? span.end : span.start + 1] },
            ...(bound === undefined
              ? {}
              : {
                  y: {
                    range: (_, low, high) =>
                      uPlot.rangeNum(Math.min(low ?? bound, bound), Math.max(high ?? bound, bound), 0.1, true),
                  },
                }),
          },
          focus: { alpha: lines.length > 1 ? 0.25 : 1 },
          series: [
            {},
            ...lines.map((l): uPlot.Series => {
              const stroke = strokes[l.color % strokes.length]!;
              return {
                stroke,
                width: l.earlier ? 1.25 : 1.75,
                ...(l.earlier ? { dash: [5, 5], alpha: 0.75 } : l.dimmed ? { alpha: 0.35 } : {}),
                ...(stacked && !l.earlier ? { fill: fills[l.color % fills.length]! } : {}),
                points: { size: 5, fill: stroke, filter: (_u, i, show) => (show ? null : isolatedPoints(u.data[i]!)) },
              };
            }),
          ],
          cursor: { ...dragged.cursor!, focus: { prox: stacked ? 1e6 : 24 }, points: { size: 7 } },
          hooks: {
            ...dragged.hooks,
            drawAxes: [shadeAfter(lastSampleTime), ...(underlay ? [underlay] : [])],
            setSeries: [
              (_, i) => {
                nearest = i === null ? null : i - 1;
              },
            ],
            setCursor: [
              u => {
                const { idx, left = -1, top = 0 } = u.cursor;
                setHover(idx == null || left < 0 || !u.cursor.event ? null : { index: idx, left, top, nearest });
              },
            ],
          },
        },
        stacked ? stack(toPlotData(data), lines) : toPlotData(data),
        container,
      );

      performance.measure("graph", { start: receivedAt });
      // Exemplar values belong to single events and do not share the scale of the lines, so draw them at the bottom.
      void drawExemplars(u, exemplars, span, () => 0);
      return u;
    },
    [data, stacked, lastSampleTime, exemplars, format, underlay, bound],
  );

  return (
    <div class="plot" ref={host}>
      {/* A new result can have fewer steps than the one in which the index was selected. */}
      {hover && hover.index < data[0].length && (
        <Tooltip format={format} hover={hover} lines={lines} data={data} width={host.current?.clientWidth ?? 0} />
      )}
    </div>
  );
}

/**
 * tooltipPosition places a tooltip on the side of the cursor that has more room. left is the cursor
 * position in pixels, measured from the value axis.
 */
export function tooltipPosition(left: number, width: number): Record<string, string> {
  const x = left + 56;
  return x > width / 2 ? { right: `${width - x + 14}px` } : { left: `${x + 14}px` };
}

const maxTooltipRows = 9;

/**
 * Tooltip lists the values at the cursor in descending order. A long list is cut to the entries around the
 * nearest line.
 */
function Tooltip({
  format,
  hover,
  lines,
  data,
  width,
}: {
  format: PlotProps["format"];
  hover: Hover;
  lines: Line[];
  data: uPlot.AlignedData;
  width: number;
}) {
  const values = lines.map((line, i) => ({ line, i, value: data[i + 1]?.[hover.index] })).filter(v => v.value != null);
  values.sort((a, b) => b.value! - a.value!);
  const nearestIndex = values.findIndex(v => v.i === hover.nearest);
  const from = Math.max(0, Math.min(nearestIndex - 4, values.length - maxTooltipRows));
  const commonNames = new Set(
    Object.keys(lines[0]?.row.metric ?? {}).filter(
      l => lines.length > 1 && lines.every(x => x.row.metric[l] === lines[0]!.row.metric[l]),
    ),
  );

  return (
    <div class="tip" style={tooltipPosition(hover.left, width)}>
      <b>{formatTime(data[0][hover.index]!, { dateStyle: "medium", timeStyle: "medium" })}</b>
      {values.slice(from, from + maxTooltipRows).map(({ line, i, value }) => (
        <div key={i} class={i === hover.nearest ? "nearest" : ""}>
          <i class={line.earlier ? "swatch earlier" : "swatch"} style={{ "--tone": seriesColor(line.color) }} />
          <bdi>
            {escapeInvisible(formatSeries(line.row.metric, commonNames)).replace(/^\{(.*)\}$/, "$1") || "value"}
          </bdi>
          <span>{format(value)}</span>
        </div>
      ))}
      {values.length > maxTooltipRows && <div class="dim">{values.length} series in total</div>}
      {!values.length && <div class="dim">No data</div>}
    </div>
  );
}
