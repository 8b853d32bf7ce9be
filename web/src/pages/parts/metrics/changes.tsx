// The "Most changed" view of the start page. It ranks metrics by how much they changed in a time range.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { exact } from "../../../format";
import { lagOf, type Metric } from "../../../tile";
import { at, duration, now, stepFor } from "../../../time";
import { measured } from "../../../unit";
import { setParams } from "../../../url";
import { ask, costly, type Setting } from "./answers";
import { changeOf, worth, type Change } from "./change";
import { Grid } from "./grid";
import { usePaints } from "./paints";
import { Pieces } from "./pieces";
import { Tile } from "./tile";
import { Turns } from "./turns";

/** maxCompared limits the number of compared metrics, because each metric costs one query. */
const most = 500;

/**
 * parseChangedRange parses the URL parameter "changed", such as 1798100000-1798100600. It returns undefined
 * if the value is empty or invalid.
 */
export function changed(text: string): [number, number] | undefined {
  const [, from, to] = /^(\d{9,10})-(\d{9,10})$/.exec(text) ?? [];
  return from && Number(to) > Number(from) ? [Number(from), Number(to)] : undefined;
}

interface Found {
  metric: Metric;
  change: Change;
}

/**
 * useChanges queries and scores all metrics. It publishes results once per second, so that the tiles do not
 * reorder constantly.
 */
function useChanges(metrics: Metric[], setting: Setting, [from, to]: [number, number]) {
  const [state, setState] = useState({ found: [] as Found[], done: 0, failed: 0, busy: true });
  const stop = useRef<() => void>(() => {});
  useEffect(() => {
    const control = new AbortController();
    const found: Found[] = [];
    let done = 0;
    let failed = 0;
    const tell = (busy: boolean) =>
      setState({ found: found.toSorted((a, b) => b.change.score - a.change.score), done, failed, busy });
    const timer = setInterval(() => tell(true), 1000);
    stop.current = () => control.abort();
    tell(true);
    void Promise.all(
      metrics.map(async metric => {
        try {
          const { data, level } = await ask(metric, setting, control.signal);
          const change = changeOf(data[0], level, [from, to], lagOf(metric, setting.span.step));
          if (change.score >= worth) found.push({ metric, change });
          done++;
        } catch {
          if (!control.signal.aborted) failed++;
        }
      }),
    ).then(() => {
      clearInterval(timer);
      tell(false);
    });
    return () => control.abort();
  }, [metrics, from, to]);
  return { ...state, stop: () => stop.current() };
}

/** Changes shows tiles for the metrics that changed in range, with the highest score first. */
export function Changes({
  metrics: all,
  range,
  where,
}: {
  metrics: Metric[];
  range: [number, number];
  where: Record<string, string>;
}) {
  const [from, to] = range;
  const paint = usePaints();
  const [open, setOpen] = useState<Metric | null>(null);
  const names = all.map(m => m.name).join("\n");
  const cheap = all.filter(m => (m.series ?? 0) <= costly);
  const metrics = useMemo(() => cheap.slice(0, most), [names]);
  const setting = useMemo((): Setting => {
    const start = from - 3 * (to - from);
    const end = Math.min(now(), to + (to - from) / 2);
    const step = stepFor(end - start, 300);
    const whole = (t: number) => Math.floor(t / step) * step;
    return {
      span: { start: whole(start), end: whole(end), step },
      where,
      turns: new Turns(4),
      paint,
      drawn: new Map(),
      mark: range,
    };
  }, [from, to, JSON.stringify(where), paint]);
  const { found, done, failed, busy, stop } = useChanges(metrics, setting, range);
  const left = all.length - metrics.length;
  const clock = (t: number) =>
    at(t, { hour: "2-digit", minute: "2-digit", ...(now() - t > 86400 ? { day: "numeric", month: "short" } : {}) });
  return (
    <>
      <div class="row changes panel">
        <span>
          <b>
            Changes from {clock(from)} to {clock(to)}
          </b>
          , compared with the previous {duration(3 * (to - from))}
          <span class="dim">
            {" "}
            ·{" "}
            {busy
              ? `${exact(done)} of ${exact(metrics.length)} metrics compared`
              : `${exact(found.length)} of ${exact(done)} metrics changed`}
            {failed > 0 && `, ${exact(failed)} failed to load`}
            {left > 0 && `, ${exact(left)} skipped (limits: ${most} metrics, ${exact(costly)} series each)`}
          </span>
        </span>
        <span class="grow" />
        {busy && <progress value={done + failed} max={metrics.length} />}
        {busy && <button onClick={stop}>Stop</button>}
        <button onClick={() => setParams({ changed: "" })}>All metrics</button>
      </div>
      {!busy && !found.length && <p class="dim">No significant changes in this time range.</p>}
      {open && <Pieces key={open.name} metric={open} setting={setting} range={range} onClose={() => setOpen(null)} />}
      <Grid of={found.length} name={n => found[n]!.metric.name}>
        {(n, seen) => (
          <Tile metric={found[n]!.metric} setting={setting} seen={seen} note={says(found[n]!, clock)}>
            <button class="which" onClick={() => setOpen(found[n]!.metric)}>
              Breakdown
            </button>
          </Tile>
        )}
      </Grid>
    </>
  );
}

/** describeChange returns the caption of a changed metric, such as "60 ms → 380 ms since 14:02". */
function says({ metric: { unit, kind }, change: { before, inside, since } }: Found, clock: (t: number) => string): string {
  const write = (v: number) => measured(v, unit, kind === "counter");
  if (before === null) return "new";
  if (inside === null) return `absent, was ${write(before)}`;
  return `${write(before)} → ${write(inside)}${since ? ` since ${clock(since)}` : ""}`;
}
