// Loading and caching of the data that tiles draw.
import { fetchPrometheus, type RangeResult } from "../../../api";
import type { QueryRange } from "../../../graph";
import { tileQuery, type Kind, type Metric } from "../../../tile";
import type { Palette } from "./palette";
import { toDrawing, type Drawing } from "./sparkline";
import type { Limiter } from "./limiter";

/**
 * maxAutoLoadSeries is the highest series count at which a tile loads automatically. Larger metrics load
 * after a click.
 */
export const maxAutoLoadSeries = 1000;

/** TileContext holds the state that all tiles of a page share. */
export interface TileContext {
  span: QueryRange;
  filters: Record<string, string>;
  tenant?: string | undefined;
  limiter: Limiter;
  palette: Palette;
  /** cache keeps query results for tiles that scroll back into view. */
  cache: Map<string, TileData>;
  /** highlight is a time range to shade, as [from, to] in seconds. */
  highlight?: [number, number] | undefined;
}

/** TileData is the graph data of a tile, and the metric kind that the query result revealed. */
export type TileData = Drawing & { kind: Kind };

/** cacheKey returns the cache key of a tile. It includes the length of the time range, but not its end. */
export const cacheKey = (metric: Metric, { tenant, filters, span }: TileContext) =>
  JSON.stringify([tenant, metric.name, filters, span.end - span.start]);

/**
 * loadTile runs a tile's query and caches the result. If the result shows that the metric is a native
 * histogram, it runs the histogram query as well.
 */
export async function loadTile(metric: Metric, context: TileContext, signal: AbortSignal): Promise<TileData> {
  const { span, filters, tenant, limiter, cache } = context;
  const key = cacheKey(metric, context);

  const run = (m: Metric) =>
    limiter.run(
      () =>
        fetchPrometheus<RangeResult>(
          "query_range",
          {
            query: tileQuery(m, filters, span.step),
            start: span.start,
            end: span.end,
            step: span.step,
          },
          { signal, browsing: true, ...(tenant === undefined ? {} : { tenant }) },
        ),
      signal,
    );

  let { kind } = metric;
  let { data } = await run(metric);
  if (kind !== "native" && data.result.some(row => row.histograms)) {
    kind = "native";
    ({ data } = await run({ ...metric, kind }));
  }
  const tileData = { ...toDrawing(kind, data, span), kind };
  cache.delete(key);
  cache.set(key, tileData);
  if (cache.size > 600) cache.delete(cache.keys().next().value!);
  return tileData;
}
