// Loading and caching of the data that tiles draw.
import { prometheus, type Result } from "../../../api";
import type { Span } from "../../../graph";
import { tileExpression, type Kind, type Metric } from "../../../tile";
import type { Paints } from "./paints";
import { draw, type Drawing } from "./spark";
import type { Turns } from "./turns";

/**
 * maxAutoLoadSeries is the highest series count at which a tile loads automatically. Larger metrics load
 * after a click.
 */
export const costly = 1000;

/** TileContext holds the state that all tiles of a page share. */
export interface Setting {
  span: Span;
  where: Record<string, string>;
  tenant?: string | undefined;
  turns: Turns;
  paint: Paints;
  /** cache keeps query results for tiles that scroll back into view. */
  drawn: Map<string, Shown>;
  /** highlight is a time range to shade, as [from, to] in seconds. */
  mark?: [number, number] | undefined;
}

/** TileData is the graph data of a tile, and the metric kind that the query result revealed. */
export type Shown = Drawing & { kind: Kind };

/** cacheKey returns the cache key of a tile. It includes the length of the time range, but not its end. */
export const keyOf = (metric: Metric, { tenant, where, span }: Setting) =>
  JSON.stringify([tenant, metric.name, where, span.end - span.start]);

/**
 * loadTile runs a tile's query and caches the result. If the result shows that the metric is a native
 * histogram, it runs the histogram query as well.
 */
export async function ask(metric: Metric, setting: Setting, signal: AbortSignal): Promise<Shown> {
  const { span, where, tenant, turns, drawn } = setting;
  const key = keyOf(metric, setting);
  const run = (m: Metric) =>
    turns.run(
      () =>
        prometheus<Result>(
          "query_range",
          {
            query: tileExpression(m, where, span.step),
            start: span.start,
            end: span.end,
            step: span.step,
          },
          { signal, ...(tenant === undefined ? {} : { tenant }) },
        ),
      signal,
    );
  let { kind } = metric;
  let { data } = await run(metric);
  if (kind !== "native" && data.result.some(row => row.histograms)) {
    kind = "native";
    ({ data } = await run({ ...metric, kind }));
  }
  const shown = { ...draw(kind, data, span), kind };
  drawn.delete(key);
  drawn.set(key, shown);
  if (drawn.size > 600) drawn.delete(drawn.keys().next().value!);
  return shown;
}
