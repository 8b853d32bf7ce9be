// A grid of metric tiles that refreshes as time advances.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Metric } from "../../../tile";
import { now, stepFor } from "../../../time";
import type { Setting } from "./answers";
import { Grid, type Section } from "./grid";
import type { Known } from "./known";
import { usePaints } from "./paints";
import { Tile } from "./tile";
import { Turns } from "./turns";

/**
 * defaultRange returns the initial time range in seconds. It is one hour, or shorter if the tenant has less
 * than 15 minutes of data.
 */
export const usual = (all?: Known) => [60, 120, 300, 900].find(range => all && all.since > now() - range) ?? 3600;

/** useClock returns the current time in seconds. It updates every interval seconds while the page is visible. */
function useClock(every: number): number {
  const [time, setTime] = useState(now);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || setTime(now()), every * 1000);
    return () => clearInterval(timer);
  }, [every]);
  return time;
}

/** Tiles shows one tile per metric. The time range ends at end, or follows the current time if end is undefined. */
export function Tiles({
  metrics,
  sections,
  range,
  end: fixed,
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
  const time = useClock(Math.max(range > 300 ? 15 : 5, step));
  const paint = usePaints();
  const end = Math.floor((fixed || time) / step) * step;
  const turns = useRef(new Turns(4));
  const drawn = useRef<Setting["drawn"]>(new Map());
  const setting: Setting = {
    span: { start: end - Math.floor(range / step) * step, end, step },
    where: labels,
    tenant,
    turns: turns.current,
    paint,
    drawn: drawn.current,
  };
  return (
    <Grid of={metrics.length} sections={sections} name={n => metrics[n]!.name}>
      {(n, seen) => <Tile metric={metrics[n]!} setting={setting} seen={seen} />}
    </Grid>
  );
}
