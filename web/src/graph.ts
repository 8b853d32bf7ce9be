// Helpers for drawing line graphs and heatmaps with uPlot, in the colors of the style sheet.
import uPlot from "uplot";
import { parseValue, type Histogram, type Series } from "./api";
import { short } from "./format";
import { at } from "./time";

/** paletteSize is the number of series colors. The colors repeat for further series. */
export const colours = 12;

/** seriesColor returns the CSS color of the nth series. */
export const colour = (n: number) => `var(--series-${(n % colours) + 1})`;

/** resolveColor returns the computed value of a CSS color. A canvas supports neither CSS variables nor light-dark(). */
export function resolve(css: string): string {
  const probe = document.createElement("i");
  probe.style.color = css;
  document.body.append(probe);
  const found = getComputedStyle(probe).color;
  probe.remove();
  return found;
}

/** QueryRange holds the start, end and step of a range query, in seconds. */
export interface Span {
  start: number;
  end: number;
  step: number;
}

/** Columns holds the step times of a range, then one array of values per series, with null for a missing sample. */
export type Columns = [number[], ...(number | null)[][]];

/** toColumns aligns series to the steps of a range. The values may be infinite or NaN. */
export function columns(rows: Series[], { start, end, step }: Span): Columns {
  const points = Math.floor((end - start) / step + 1e-6) + 1;
  const times = Array.from({ length: points }, (_, i) => start + i * step);
  const lines = rows.map(row => {
    const line = new Array<number | null>(points).fill(null);
    for (const [t, v] of row.values ?? []) line[Math.round((t - start) / step)] = parseValue(v);
    return line;
  });
  return [times, ...lines];
}

/** toPlotData replaces infinite and NaN values with gaps, because uPlot cannot scale an axis to them. */
export const drawable = ([times, ...lines]: Columns): uPlot.AlignedData => [
  times,
  ...lines.map(line => line.map(v => (Number.isFinite(v) ? v : null))),
];

/**
 * filterLogTicks keeps the axis ticks at powers of ten. If there are fewer than three, it also keeps the
 * ticks at 2 and 5 times a power of ten.
 */
function decades(_: uPlot, splits: number[]): (number | null)[] {
  const first = splits.map(v => Math.round(v / 10 ** Math.floor(Math.log10(v) + 1e-9)));
  const kept = first.filter(d => d === 1).length > 2 ? [1] : [1, 2, 5];
  return splits.map((v, i) => (kept.includes(first[i]!) ? v : null));
}

/** logAxis adapts a value axis to the logarithmic scale of a heatmap. */
export const logarithmic = (axis: uPlot.Axis): uPlot.Axis => ({
  ...axis,
  filter: decades,
  grid: { ...axis.grid, filter: decades },
  ticks: { ...axis.ticks, filter: decades },
});

const fine = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 8 });

/** formatTicks formats the tick labels of an axis. If two labels would be equal, it uses more digits for all labels. */
function labels(splits: (number | null)[], write: (v: number) => string): string[] {
  const texts = splits.map(v => (v === null ? "" : write(v)));
  const some = texts.filter(Boolean);
  return new Set(some).size === some.length ? texts : splits.map(v => (v === null ? "" : fine.format(v)));
}

/**
 * makeAxes returns the time axis and the value axis. Times are in the selected time zone, and the date is
 * added where the day changes.
 */
export function axes(write: (v: number) => string = short): uPlot.Axis[] {
  const dim = resolve("var(--dim)");
  const line = resolve("var(--line)");
  const look = {
    stroke: dim,
    font: "12px system-ui, sans-serif",
    grid: { stroke: line, width: 1 },
    ticks: { stroke: line, width: 1, size: 4 },
  };
  const times = (_: uPlot, splits: number[], _axis: number, _space: number, step: number) => {
    let last = "";
    return splits.map(t => {
      const day = at(t, { day: "numeric", month: "short" });
      const clock =
        step >= 86400 ? day : at(t, { hour: "2-digit", minute: "2-digit", ...(step < 60 ? { second: "2-digit" } : {}) });
      const label = day === last || step >= 86400 ? clock : `${clock}\n${day}`;
      last = day;
      return label;
    });
  };
  return [
    { ...look, values: times, size: 42, space: 60 },
    { ...look, values: (_, splits) => labels(splits, write), size: 60 },
  ];
}

/**
 * Cell is one rectangle of a heatmap. It counts the observations between low and high in the step that ends
 * at time.
 */
export interface Cell {
  time: number;
  low: number;
  high: number;
  count: number;
}

/** bucketsOf parses the buckets of a native histogram. The outer bounds of custom buckets are infinite. */
export const bucketsOf = ({ buckets = [] }: Histogram) =>
  buckets.map(([, low, high, count]) => ({ low: parseValue(low), high: parseValue(high), count: parseValue(count) }));

/**
 * nativeCells converts native histograms to heatmap cells. It skips buckets that are empty or do not fit on
 * a logarithmic axis.
 */
export const cells = (histograms: [number, Histogram][]): Cell[] =>
  histograms
    .flatMap(([time, h]) => bucketsOf(h).map(bucket => ({ time, ...bucket })))
    .filter(c => c.low > 0 && c.count > 0 && Number.isFinite(c.high));

/** drawHeatmap returns a uPlot hook that draws cells. Cells with higher counts are more opaque. */
export function heat(of: Cell[], step: number): (u: uPlot) => void {
  const most = of.reduce((m, c) => Math.max(m, c.count), 0);
  const tone = resolve("var(--heat)");
  return u => {
    const canvas = u.ctx;
    const { left, top, width, height } = u.bbox;
    canvas.save();
    canvas.beginPath();
    canvas.rect(left, top, width, height);
    canvas.clip();
    canvas.fillStyle = tone;
    // Round to whole pixels to avoid gaps between cells.
    const at = (v: number, scale: string) => Math.round(u.valToPos(v, scale, true));
    for (const c of of) {
      const x = at(c.time - step, "x");
      const y = at(c.high, "y");
      canvas.globalAlpha = 0.1 + 0.9 * Math.sqrt(c.count / most);
      canvas.fillRect(x, y, Math.max(1, at(c.time, "x") - x), Math.max(1, at(c.low, "y") - y));
    }
    canvas.restore();
  };
}
