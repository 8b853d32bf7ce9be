// The tile of one metric: its name, current value and sparkline.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { RequestError } from "../../../api";
import { formatCount, truncateMiddle, escapeInvisible } from "../../../format";
import { defaultQuery, idleMatchers, valueLabels, type Metric } from "../../../tile";
import { formatTime, formatDuration, now } from "../../../time";
import { formatValue } from "../../../unit";
import { pageURL } from "../../../url";
import { formatURLTime } from "../query/state";
import { loadTile, maxAutoLoadSeries, cacheKey, type TileContext } from "./load";
import { Sparkline } from "./sparkline";

export interface TileProps {
  metric: Metric;
  context: TileContext;
  /** inView is true if the tile is visible. A tile runs its query only while it is visible. */
  inView: boolean;
  /** note replaces the default caption of the value. */
  note?: string | undefined;
  /** children are additional buttons. */
  children?: ComponentChildren;
}

export function Tile({ metric, context, inView, note, children }: TileProps) {
  const { span, filters, tenant, palette, cache, highlight } = context;
  const end = context.latest ?? span.end;
  const key = cacheKey(metric, context);
  const [data, setData] = useState(cache.get(key));
  const [failure, setFailure] = useState("");
  const [point, setPoint] = useState<number | null>(null);
  const [loadAllowed, setLoadAllowed] = useState((metric.series ?? 0) <= maxAutoLoadSeries || cache.has(key));

  useEffect(() => {
    if (!inView || !loadAllowed || cache.get(key)?.end === end) return;
    const controller = new AbortController();
    loadTile(metric, context, controller.signal)
      .then(result => {
        setData(result);
        setFailure("");
      })
      .catch((err: unknown) => {
        if (controller.signal.aborted) return;
        setData(cache.get(key)); // Drop the result of another range or filter.
        setFailure(err instanceof RequestError ? err.message : String(err));
      });
    return () => controller.abort();
  }, [inView, loadAllowed, key, end]);

  const kind = data?.kind ?? metric.kind;
  const query = defaultQuery({ ...metric, kind }, filters, span.step);
  const length = span.end - span.start;
  const last = data ? lastValueIndex(data.level) : -1;
  const value = data && last >= 0 ? (data.level[point ?? last] ?? null) : undefined;
  const time = data ? Math.min(data.end, data.span.start + (point ?? last) * data.span.step) : 0;
  const tolerance = context.latest ? 0 : 2 * span.step;
  const until = context.latest ? "until about" : "until";
  const ended = data && last >= 0 && data.end - time > tolerance && `${until} ${formatClock(time, length)}`;
  const meaning = describe(metric, kind, filters);
  const caption = point !== null ? `at ${formatClock(time, length)}` : (note ?? (ended || meaning));
  const title = escapeInvisible(metric.name) + (metric.help && "\n" + escapeInvisible(metric.help));
  const valueText = value === undefined ? "" : formatValue(value, metric.unit, kind === "counter");
  const href = pageURL("graph", {
    ...(tenant && { tenant }),
    "g0.expr": query,
    "g0.fit": 1,
    "g0.range_input": formatDuration(length),
    "g0.end_input": end < now() - 2 * span.step ? formatURLTime(end) : "",
  });

  return (
    <article class="tile" aria-label={escapeInvisible(metric.name)}>
      <a href={href} title={title} aria-label={[escapeInvisible(metric.name), valueText, caption].join(", ")}>
        <MetricName name={metric.name} />
        <output>{valueText}</output>
        <small>{caption}</small>
        {data && value !== undefined ? (
          <Sparkline drawing={data} kind={kind} palette={palette} highlight={highlight} onHover={setPoint} />
        ) : (
          <div class="spark">
            {data && (
              <span>{kind in rateKinds ? "Not enough samples for a rate" : "No samples in this time range"}</span>
            )}
          </div>
        )}
        <p>{escapeInvisible(metric.help)}</p>
      </a>
      {!loadAllowed && (
        <button class="tile-overlay" onClick={() => setLoadAllowed(true)}>
          Load {formatCount(metric.series!, "series", "series")}
        </button>
      )}
      {children}
      {failure && (
        <p class="tile-overlay" title={escapeInvisible(failure)}>
          {truncateMiddle(escapeInvisible(failure), 90)}
        </p>
      )}
    </article>
  );
}

const formatClock = (time: number, length: number) =>
  formatTime(time, {
    hour: "2-digit",
    minute: "2-digit",
    ...(length > 86400 ? { day: "numeric", month: "short" } : length < 1800 ? { second: "2-digit" } : {}),
  });

const rateKinds = { counter: 1, classic: 1, native: 1, mean: 1 };

/** describe returns the default caption of a tile: the meaning of the value and the series count. */
function describe({ name, series }: Metric, kind: Metric["kind"], filters: Record<string, string>): string {
  if (idleMatchers(name, filters).length) return "rate without idle time";
  const label = kind === "gauge" && series === 1 ? "gauge" : valueLabels[kind];
  return series ? `${label} · ${formatCount(series, "series", "series")}` : label;
}

/** MetricName wraps a metric name between its words. Related metrics may differ in any word, so no word is cut off. */
function MetricName({ name }: { name: string }) {
  const text = truncateMiddle(escapeInvisible(name), 200);
  return (
    <bdi class={text.length > 56 ? "name long" : "name"}>
      {text.split(/(?<=[_:.])/).flatMap(word => [word, <wbr />])}
    </bdi>
  );
}

/** lastValueIndex returns the index of the last non-null value, or -1 if there is none. */
function lastValueIndex(line: ArrayLike<number | null | undefined>): number {
  let i = line.length - 1;
  while (i >= 0 && line[i] == null) i--;
  return i;
}
