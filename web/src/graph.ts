// Helpers for drawing line graphs and heatmaps with uPlot, in the colors of the style sheet.
import uPlot from "uplot";
import { parseValue, type Histogram, type Series } from "./api";
import { formatCompact } from "./format";
import { formatTime } from "./time";

/** paletteSize is the number of series colors. The colors repeat for further series. */
export const paletteSize = 12;

/** seriesColor returns the CSS color of the nth series. */
export const seriesColor = (n: number) => `var(--series-${(n % paletteSize) + 1})`;

/** resolveColor returns the computed value of a CSS color. A canvas supports neither CSS variables nor light-dark(). */
export function resolveColor(css: string): string {
  const probe = document.createElement("i");
  probe.style.color = css;
  document.body.append(probe);
  const color = getComputedStyle(probe).color;
  probe.remove();
  return color;
}

/** QueryRange holds the start, end and step of a range query, in seconds. */
export interface QueryRange {
  start: number;
  end: number;
  step: number;
}

/** Columns holds the step times of a range, then one array of values per series, with null for a missing sample. */
export type Columns = [number[], ...(number | null)[][]];

/** toColumns aligns series to the steps of a range. The values may be infinite or NaN. */
export function toColumns(rows: Series[], { start, end, step }: QueryRange): Columns {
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
export const toPlotData = ([times, ...lines]: Columns): uPlot.AlignedData => [
  times,
  ...lines.map(line => line.map(v => (Number.isFinite(v) ? v : null))),
];

/**
 * filterLogTicks keeps the axis ticks at powers of ten. If there are fewer than three, it also keeps the
 * ticks at 2 and 5 times a power of ten.
 */
function filterLogTicks(_: uPlot, splits: number[]): (number | null)[] {
  const leadingDigits = splits.map(v => Math.round(v / 10 ** Math.floor(Math.log10(v) + 1e-9)));
  const kept = leadingDigits.filter(d => d === 1).length > 2 ? [1] : [1, 2, 5];
  return splits.map((v, i) => (kept.includes(leadingDigits[i]!) ? v : null));
}

/** logAxis adapts a value axis to the logarithmic scale of a heatmap. */
export const logAxis = (axis: uPlot.Axis): uPlot.Axis => ({
  ...axis,
  filter: filterLogTicks,
  grid: { ...axis.grid, filter: filterLogTicks },
  ticks: { ...axis.ticks, filter: filterLogTicks },
});

const preciseFormat = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 8 });

/** formatTicks formats the tick labels of an axis. If two labels would be equal, it uses more digits for all labels. */
function formatTicks(splits: (number | null)[], format: (v: number) => string): string[] {
  const texts = splits.map(v => (v === null ? "" : format(v)));
  const nonEmpty = texts.filter(Boolean);
  return new Set(nonEmpty).size === nonEmpty.length
    ? texts
    : splits.map(v => (v === null ? "" : preciseFormat.format(v)));
}

/**
 * makeAxes returns the time axis and the value axis. Times are in the selected time zone, and the date is
 * added where the day changes.
 */
export function makeAxes(format: (v: number) => string = formatCompact): uPlot.Axis[] {
  const dim = resolveColor("var(--dim)");
  const line = resolveColor("var(--line)");
  const style = {
    stroke: dim,
    font: "12px system-ui, sans-serif",
    grid: { stroke: line, width: 1 },
    ticks: { stroke: line, width: 1, size: 4 },
  };

  const formatTimeTicks = (_: uPlot, splits: number[], _axis: number, _space: number, step: number) => {
    let last = "";
    return splits.map(t => {
      const day = formatTime(t, { day: "numeric", month: "short" });
      const clock =
        step >= 86400
          ? day
          : formatTime(t, { hour: "2-digit", minute: "2-digit", ...(step < 60 ? { second: "2-digit" } : {}) });
      const label = day === last || step >= 86400 ? clock : `${clock}\n${day}`;
      last = day;
      return label;
    });
  };

  return [
    { ...style, values: formatTimeTicks, size: 42, space: 60 },
    { ...style, values: (_, splits) => formatTicks(splits, format), size: 60 },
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
export const nativeCells = (histograms: [number, Histogram][]): Cell[] =>
  histograms
    .flatMap(([time, h]) => bucketsOf(h).map(bucket => ({ time, ...bucket })))
    .filter(c => c.low > 0 && c.count > 0 && Number.isFinite(c.high));

/** drawHeatmap returns a uPlot hook that draws cells. Cells with higher counts are more opaque. */
export function drawHeatmap(cells: Cell[], step: number): (u: uPlot) => void {
  const maxCount = cells.reduce((m, c) => Math.max(m, c.count), 0);
  const color = resolveColor("var(--heat)");
  return u => {
    const canvas = u.ctx;
    const { left, top, width, height } = u.bbox;
    canvas.save();
    canvas.beginPath();
    canvas.rect(left, top, width, height);
    canvas.clip();
    canvas.fillStyle = color;
    // Round to whole pixels to avoid gaps between cells.
    const toPixel = (v: number, scale: string) => Math.round(u.valToPos(v, scale, true));
    for (const c of cells) {
      const x = toPixel(c.time - step, "x");
      const y = toPixel(c.high, "y");
      canvas.globalAlpha = 0.1 + 0.9 * Math.sqrt(c.count / maxCount);
      canvas.fillRect(x, y, Math.max(1, toPixel(c.time, "x") - x), Math.max(1, toPixel(c.low, "y") - y));
    }
    canvas.restore();
  };
}

/**
 * isolatedPoints returns the indexes of samples with a gap on both sides. A line alone would not show these
 * samples.
 */
export const isolatedPoints = (line: ArrayLike<number | null | undefined>) =>
  Array.from({ length: line.length }, (_, i) => i).filter(
    i => line[i] != null && line[i - 1] == null && line[i + 1] == null,
  );
