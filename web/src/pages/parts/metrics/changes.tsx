// The "Most changed" view of the start page. It ranks metrics by how much they changed in a time range.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { LazyView } from "../../../components";
import { formatExact } from "../../../format";
import { rateLag, type Metric } from "../../../tile";
import { formatTime, formatDuration, now, stepFor } from "../../../time";
import { formatValue } from "../../../unit";
import { setParams } from "../../../url";
import { loadTile, maxAutoLoadSeries, type TileContext } from "./load";
import { changeOf, minScore, type Change } from "./change";
import { Grid } from "./grid";
import { usePalette } from "./palette";
import type { BreakdownProps } from "../../breakdown";
import { Tile } from "./tile";
import { Limiter } from "./limiter";

/** maxCompared limits the number of compared metrics, because each metric costs one query. */
const maxCompared = 500;

/**
 * parseChangedRange parses the URL parameter "changed", such as 1798100000-1798100600. It returns undefined
 * if the value is empty or invalid.
 */
export function parseChangedRange(text: string): [number, number] | undefined {
  const [, from, to] = /^(\d{9,10})-(\d{9,10})$/.exec(text) ?? [];
  return from && Number(to) > Number(from) ? [Number(from), Number(to)] : undefined;
}

interface ChangedMetric {
  metric: Metric;
  change: Change;
}

/**
 * useChanges queries and scores all metrics. It publishes results once per second, so that the tiles do not
 * reorder constantly.
 */
function useChanges(metrics: Metric[], context: TileContext, [from, to]: [number, number]) {
  const [state, setState] = useState({ found: [] as ChangedMetric[], done: 0, failed: 0, busy: true });
  const stop = useRef<() => void>(() => {});

  useEffect(() => {
    const controller = new AbortController();
    const found: ChangedMetric[] = [];
    let done = 0;
    let failed = 0;
    const publish = (busy: boolean) =>
      setState({ found: found.toSorted((a, b) => b.change.score - a.change.score), done, failed, busy });
    const timer = setInterval(() => publish(true), 1000);
    stop.current = () => controller.abort();
    publish(true);

    void Promise.all(
      metrics.map(async metric => {
        try {
          const { data, level } = await loadTile(metric, context, controller.signal);
          const change = changeOf(data[0], level, [from, to], rateLag(metric, context.span.step));
          if (change.score >= minScore) found.push({ metric, change });
          done++;
        } catch {
          if (!controller.signal.aborted) failed++;
        }
      }),
    ).then(() => {
      clearInterval(timer);
      publish(false);
    });
    return () => controller.abort();
  }, [metrics, from, to]);
  return { ...state, stop: () => stop.current() };
}

/** Changes shows tiles for the metrics that changed in range, with the highest score first. */
export function Changes({
  metrics: all,
  range,
  filters,
}: {
  metrics: Metric[];
  range: [number, number];
  filters: Record<string, string>;
}) {
  const [from, to] = range;
  const palette = usePalette();
  const [open, setOpen] = useState<Metric | null>(null);
  const names = all.map(m => m.name).join("\n");
  const cheap = all.filter(m => (m.series ?? 0) <= maxAutoLoadSeries);
  const metrics = useMemo(() => cheap.slice(0, maxCompared), [names]);

  const context = useMemo((): TileContext => {
    const start = from - 3 * (to - from);
    const end = Math.min(now(), to + (to - from) / 2);
    const step = stepFor(end - start, 300);
    const alignToStep = (t: number) => Math.floor(t / step) * step;
    return {
      span: { start: alignToStep(start), end: alignToStep(end), step },
      filters,
      limiter: new Limiter(4),
      palette,
      cache: new Map(),
      highlight: range,
    };
  }, [from, to, JSON.stringify(filters), palette]);

  const { found, done, failed, busy, stop } = useChanges(metrics, context, range);
  const skipped = all.length - metrics.length;
  const limits = `${maxCompared} metrics, ${formatExact(maxAutoLoadSeries)} series each`;
  const formatClock = (t: number) =>
    formatTime(t, {
      hour: "2-digit",
      minute: "2-digit",
      ...(now() - t > 86400 ? { day: "numeric", month: "short" } : {}),
    });

  return (
    <>
      <div class="row changes panel">
        <span>
          <b>
            Changes from {formatClock(from)} to {formatClock(to)}
          </b>
          , compared with the previous {formatDuration(3 * (to - from))}
          <span class="dim">
            {" "}
            ·{" "}
            {busy
              ? `${formatExact(done)} of ${formatExact(metrics.length)} metrics compared`
              : `${formatExact(found.length)} of ${formatExact(done)} metrics changed`}
            {failed > 0 && `, ${formatExact(failed)} failed to load`}
            {skipped > 0 && `, ${formatExact(skipped)} skipped (limits: ${limits})`}
          </span>
        </span>
        <span class="grow" />
        {busy && <progress value={done + failed} max={metrics.length} />}
        {busy && <button onClick={stop}>Stop</button>}
        <button onClick={() => setParams({ changed: "" })}>All metrics</button>
      </div>
      {!busy && !found.length && (
        <p class="dim">
          {done > 0 && done === all.length
            ? "No significant changes in this time range."
            : "No changes were found, but not all metrics were compared."}
        </p>
      )}
      {open && (
        <LazyView<BreakdownProps>
          key={open.name}
          bundle="breakdown"
          props={{ metric: open, context, range, onClose: () => setOpen(null) }}
        />
      )}
      <Grid tileCount={found.length} name={n => found[n]!.metric.name}>
        {(n, inView) => (
          <Tile
            metric={found[n]!.metric}
            context={context}
            inView={inView}
            note={describeChange(found[n]!, formatClock)}
          >
            <button class="breakdown-button" onClick={() => setOpen(found[n]!.metric)}>
              Breakdown
            </button>
          </Tile>
        )}
      </Grid>
    </>
  );
}

/** describeChange returns the caption of a changed metric, such as "60 ms → 380 ms since 14:02". */
function describeChange(
  { metric: { unit, kind }, change: { before, inside, since } }: ChangedMetric,
  formatClock: (t: number) => string,
): string {
  const format = (v: number) => formatValue(v, unit, kind === "counter");
  if (before === null) return "new";
  if (inside === null) return `absent, was ${format(before)}`;
  return `${format(before)} → ${format(inside)}${since ? ` since ${formatClock(since)}` : ""}`;
}
