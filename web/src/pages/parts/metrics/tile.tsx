// The tile of one metric: its name, current value and sparkline.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Failure } from "../../../api";
import { count, middle, visible } from "../../../format";
import { expression, says, type Metric } from "../../../tile";
import { at, duration, now } from "../../../time";
import { measured } from "../../../unit";
import { link } from "../../../url";
import { stamp } from "../query/state";
import { ask, costly, keyOf, type Setting } from "./answers";
import { Spark } from "./spark";

export interface TileProps {
  metric: Metric;
  setting: Setting;
  /** inView is true if the tile is visible. A tile runs its query only while it is visible. */
  seen: boolean;
  /** note replaces the default caption of the value. */
  note?: string | undefined;
  /** children are additional buttons. */
  children?: ComponentChildren;
}

export function Tile({ metric, setting, seen, note, children }: TileProps) {
  const { span, where, tenant, paint, drawn, mark } = setting;
  const key = keyOf(metric, setting);
  const [shown, setShown] = useState(drawn.get(key));
  const [failure, setFailure] = useState("");
  const [point, setPoint] = useState<number | null>(null);
  const [paid, setPaid] = useState((metric.series ?? 0) <= costly || drawn.has(key));
  useEffect(() => {
    if (!seen || !paid || drawn.get(key)?.span.end === span.end) return;
    const stop = new AbortController();
    ask(metric, setting, stop.signal)
      .then(answer => {
        setShown(answer);
        setFailure("");
      })
      .catch((err: unknown) => {
        if (stop.signal.aborted) return;
        setShown(drawn.get(key)); // Drop the result of another range or filter.
        setFailure(err instanceof Failure ? err.message : String(err));
      });
    return () => stop.abort();
  }, [seen, paid, key, span.end]);

  const kind = shown?.kind ?? metric.kind;
  const query = expression({ ...metric, kind }, where);
  const length = span.end - span.start;
  const last = shown ? newest(shown.level) : -1;
  const value = shown && last >= 0 ? (shown.level[point ?? last] ?? null) : undefined;
  const time = shown ? shown.span.start + (point ?? last) * shown.span.step : 0;
  const ended = shown && shown.span.end - time > 2 * shown.span.step && `until ${clock(time, length)}`;
  const said = point !== null ? `at ${clock(time, length)}` : (note ?? (ended || describe(metric, kind)));
  const title = visible(metric.name) + (metric.help && "\n" + visible(metric.help));
  const written = value === undefined ? "" : measured(value, metric.unit, kind === "counter");
  const href = link("graph", {
    ...(tenant && { tenant }),
    "g0.expr": query,
    "g0.range_input": duration(length),
    "g0.end_input": span.end < now() - 2 * span.step ? stamp(span.end) : "",
  });
  return (
    <article class="tile" aria-label={visible(metric.name)}>
      <a href={href} title={title} aria-label={[visible(metric.name), written, said].join(", ")}>
        <Name of={metric.name} />
        <output>{written}</output>
        <small>{said}</small>
        {shown && value !== undefined ? (
          <Spark drawing={shown} kind={kind} paint={paint} mark={mark} onPoint={setPoint} />
        ) : (
          <div class="spark">
            {shown && <span>{kind in rates ? "Not enough samples for a rate" : "No samples in this time range"}</span>}
          </div>
        )}
        <p>{visible(metric.help)}</p>
      </a>
      {!paid && (
        <button class="price" onClick={() => setPaid(true)}>
          Load {count(metric.series!, "series", "series")}
        </button>
      )}
      {children}
      {failure && (
        <p class="price" title={visible(failure)}>
          {middle(visible(failure), 90)}
        </p>
      )}
    </article>
  );
}

const clock = (time: number, length: number) =>
  at(time, {
    hour: "2-digit",
    minute: "2-digit",
    ...(length > 86400 ? { day: "numeric", month: "short" } : length < 1800 ? { second: "2-digit" } : {}),
  });

const rates = { counter: 1, classic: 1, native: 1, mean: 1 };

/** describe returns the default caption of a tile: the meaning of the value and the series count. */
function describe({ series }: Metric, kind: Metric["kind"]): string {
  const what = kind === "gauge" && series === 1 ? "gauge" : says[kind];
  return series ? `${what} · ${count(series, "series", "series")}` : what;
}

/** MetricName wraps a metric name between its words. Related metrics may differ in any word, so no word is cut off. */
function Name({ of }: { of: string }) {
  const text = middle(visible(of), 200);
  return (
    <bdi class={text.length > 56 ? "name long" : "name"}>
      {text.split(/(?<=[_:.])/).flatMap(word => [word, <wbr />])}
    </bdi>
  );
}

/** lastValueIndex returns the index of the last non-null value, or -1 if there is none. */
function newest(line: ArrayLike<number | null | undefined>): number {
  let i = line.length - 1;
  while (i >= 0 && line[i] == null) i--;
  return i;
}
