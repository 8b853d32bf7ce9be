// How much a metric changed in a range, compared with the time before. Nothing here asks or draws.

/** Change is what became of a metric's level. */
export interface Change {
  /** score orders changes: how many times the usual unrest one is. */
  score: number;
  before: number | null;
  inside: number | null;
  /** since is when the level left its old place, in seconds; undefined when it did not. */
  since?: number | undefined;
}

type Line = ArrayLike<number | null | undefined>;

function median(of: number[]): number | null {
  const sorted = of.toSorted((a, b) => a - b);
  return sorted[sorted.length >> 1] ?? null;
}

/**
 * changeOf compares the medians inside and before the range from–to. What moves all the time has to move further to count as
 * much: the distance is measured in the line's own unrest, of which there is at least a twentieth of the value. lag is by how
 * many seconds the line shows things late, as a rate does.
 */
export function changeOf(times: ArrayLike<number>, level: Line, [from, to]: [number, number], lag = 0): Change {
  const points = Array.from(times, (time, i) => ({ time, v: level[i] })).filter(
    (p): p is { time: number; v: number } => Number.isFinite(p.v),
  );
  const old = points.filter(p => p.time < from).map(p => p.v);
  const before = median(old);
  const inside = median(points.filter(p => p.time >= from && p.time <= to).map(p => p.v));
  if (before === null || inside === null) return { score: before === inside ? 0 : 20, before, inside };
  const unrest = median(old.map(v => Math.abs(v - before))) ?? 0;
  const far = Math.abs(inside - before);
  const half = (inside + before) / 2;
  const left = points.findLastIndex(p => p.time <= from && (p.v - half) * (inside - half) < 0);
  const since = points.slice(left + 1).find(p => (p.v - half) * (inside - half) > 0)?.time;
  return {
    score: far === 0 ? 0 : far / (unrest + Math.max(Math.abs(before), Math.abs(inside)) / 20),
    before,
    inside,
    since: far && since ? since - lag : undefined,
  };
}

/** factor is how many times as much, or as little, something has become. */
export function factor({ before, inside }: Change): number {
  const [small, large] = [before ?? 0, inside ?? 0].map(Math.abs).sort((a, b) => a - b) as [number, number];
  return large === 0 ? 1 : large / Math.max(small, large / 1e6);
}

/** worth is from which score on a change is one. */
export const worth = 2;
