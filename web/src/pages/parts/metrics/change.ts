// Pure functions that measure how much a metric changed in a time range, compared with the preceding time.

/** Change compares the median of a metric before a time range with the median inside it. */
export interface Change {
  /** score ranks changes. It is the difference of the medians divided by the metric's usual variation. */
  score: number;
  before: number | null;
  inside: number | null;
  /** since is the time in seconds at which the change began, or undefined if the value did not change. */
  since?: number | undefined;
}

type Line = ArrayLike<number | null | undefined>;

function median(values: number[]): number | null {
  const sorted = values.toSorted((a, b) => a - b);
  return sorted[sorted.length >> 1] ?? null;
}

/**
 * changeOf compares the median inside [from, to] with the median before it.
 *
 * A noisy metric must move further to get the same score. The difference is divided by the median absolute
 * deviation plus 5% of the value. lag is the delay in seconds with which the values reflect a change, as
 * with rate().
 */
export function changeOf(times: ArrayLike<number>, level: Line, [from, to]: [number, number], lag = 0): Change {
  const points = Array.from(times, (time, i) => ({ time, v: level[i] })).filter((p): p is { time: number; v: number } =>
    Number.isFinite(p.v),
  );
  const baseline = points.filter(p => p.time < from).map(p => p.v);
  const before = median(baseline);
  const inside = median(points.filter(p => p.time >= from && p.time <= to).map(p => p.v));
  if (before === null || inside === null) return { score: before === inside ? 0 : 20, before, inside };
  const deviation = median(baseline.map(v => Math.abs(v - before))) ?? 0;
  const difference = Math.abs(inside - before);
  const midpoint = (inside + before) / 2;
  const lastUnchanged = points.findLastIndex(p => p.time <= from && (p.v - midpoint) * (inside - midpoint) < 0);
  const since = points.slice(lastUnchanged + 1).find(p => (p.v - midpoint) * (inside - midpoint) > 0)?.time;

  return {
    score: difference === 0 ? 0 : difference / (deviation + Math.max(Math.abs(before), Math.abs(inside)) / 20),
    before,
    inside,
    since: difference && since ? since - lag : undefined,
  };
}

/** changeFactor returns the ratio of the larger median to the smaller one, capped at one million. */
export function changeFactor({ before, inside }: Change): number {
  const [small, large] = [before ?? 0, inside ?? 0].map(Math.abs).sort((a, b) => a - b) as [number, number];
  return large === 0 ? 1 : large / Math.max(small, large / 1e6);
}

/** minScore is the lowest score that counts as a change. */
export const minScore = 2;
