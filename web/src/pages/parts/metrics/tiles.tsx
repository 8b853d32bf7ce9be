// A grid of metric tiles that refreshes as time advances.
import { useEffect, useRef, useState } from "preact/hooks";
import { lookback, type Metric } from "../../../tile";
import { now, stepFor } from "../../../time";
import type { TileContext } from "./load";
import { Grid, type Section } from "./grid";
import type { MetricList } from "./list";
import { usePalette } from "./palette";
import { Tile } from "./tile";
import { Limiter } from "./limiter";

/**
 * defaultRange returns the initial time range in seconds. It is one hour, or shorter if the tenant has less
 * than 15 minutes of data.
 */
export const defaultRange = (list?: MetricList) =>
  [60, 120, 300, 900].find(range => list && list.since > now() - range) ?? 3600;

/** useClock returns the current time in seconds. It updates every interval seconds while the page is visible. */
function useClock(interval: number): number {
  const [time, setTime] = useState(now);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || setTime(now()), interval * 1000);
    return () => clearInterval(timer);
  }, [interval]);
  return time;
}

/** Tiles shows one tile per metric. The time range ends at end, or follows the current time if end is undefined. */
export function Tiles({
  metrics,
  sections,
  range,
  end: fixedEnd,
  labels,
  tenant,
}: {
  metrics: Metric[];
  sections?: Section[] | undefined;
  range: number;
  end?: number | undefined;
  labels: Record<string, string>;
  tenant?: string;
}) {
  const step = stepFor(range, 340);
  const time = useClock(Math.max(range > 300 ? 15 : 5, Math.min(step, lookback)));
  const palette = usePalette();
  const end = Math.floor((fixedEnd || time) / step) * step;
  const limiter = useRef(new Limiter(4));
  const cache = useRef<TileContext["cache"]>(new Map());

  const context: TileContext = {
    span: { start: end - Math.floor(range / step) * step, end, step },
    latest: step > lookback && (fixedEnd || time) > end ? fixedEnd || time : undefined,
    filters: labels,
    tenant,
    limiter: limiter.current,
    palette,
    cache: cache.current,
  };

  return (
    <Grid tileCount={metrics.length} sections={sections} name={n => metrics[n]!.name}>
      {(n, inView) => <Tile metric={metrics[n]!} context={context} inView={inView} />}
    </Grid>
  );
}
