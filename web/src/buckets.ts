// Heatmap cells and quantiles of classic and native histograms.
import { parseValue, type Series } from "./api";
import { bucketsOf, type Cell } from "./graph";

/**
 * classicCells converts the cumulative le series of one classic histogram to heatmap cells. The first
 * bucket and the +Inf bucket are unbounded on a logarithmic axis, so they get the same height as the
 * adjacent bucket.
 */
export function classicCells(rows: Series[]): Cell[] {
  const buckets = rows
    .map(row => ({ le: parseValue(row.metric.le), values: row.values ?? [] }))
    .filter(s => s.le > 0)
    .sort((a, b) => a.le - b.le);
  const edges = buckets.map(s => s.le);
  const cumulativeBelow = new Map<number, number>();

  return buckets.flatMap(({ le, values }, i) => {
    const low = edges[i - 1] ?? (edges[1]! < Infinity ? (le * le) / edges[1]! : le / 2);
    const high = le < Infinity ? le : low * (i > 1 ? low / edges[i - 2]! : 2);
    return values.flatMap(([time, text]) => {
      const cumulative = parseValue(text);
      const count = cumulative - (cumulativeBelow.get(time) ?? 0);
      cumulativeBelow.set(time, cumulative);
      return count > 0 && high < Infinity ? { time, low, high, count } : [];
    });
  });
}

/**
 * quantiles estimates the q-quantile of a histogram at each time. The result is null at times without
 * observations. rows must be one native histogram or the le series of one classic histogram.
 */
export function quantiles(rows: Series[], q: number, times: ArrayLike<number>): (number | null)[] {
  const bucketsByTime = new Map<number, Omit<Cell, "time">[]>();
  const native = rows[0]?.histograms;
  for (const [time, h] of native ?? []) {
    bucketsByTime.set(time, bucketsOf(h));
  }
  for (const cell of native ? [] : classicCells(rows)) {
    if (!bucketsByTime.has(cell.time)) bucketsByTime.set(cell.time, []);
    bucketsByTime.get(cell.time)!.push(cell);
  }

  return Array.from(times, time => {
    const buckets = bucketsByTime.get(time) ?? [];
    let remaining = q * buckets.reduce((sum, b) => sum + b.count, 0);
    const bucket = buckets.find(b => b.count > 0 && (remaining -= b.count) <= 1e-9);
    if (!bucket) return null;
    const fraction = 1 + remaining / bucket.count;
    const { low, high } = bucket;
    // An unbounded bucket cannot be interpolated. Like histogram_quantile, use its finite bound, or start it at 0.
    if (high === Infinity) return low;
    if (low === -Infinity) return high > 0 ? high * fraction : high;
    return low > 0 ? low * (high / low) ** fraction : low + (high - low) * fraction;
  });
}
