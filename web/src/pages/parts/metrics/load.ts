// Loading and caching of the data that tiles draw.
import { fetchPrometheus, type RangeResult, type Series } from "../../../api";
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
  /** latest is the time of an additional last point. A span with a long step can end days before the present. */
  latest?: number | undefined;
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
export type TileData = Drawing & { kind: Kind; end: number };

/** cacheKey returns the cache key of a tile. It includes the length of the time range, but not its end. */
export const cacheKey = (metric: Metric, { tenant, filters, span }: TileContext) =>
  JSON.stringify([tenant, metric.name, filters, span.end - span.start]);

/**
 * loadTile runs a tile's query and caches the result. If the result shows that the metric is a native
 * histogram, it runs the histogram query as well.
 */
export async function loadTile(metric: Metric, context: TileContext, signal: AbortSignal): Promise<TileData> {
  const { span, latest, filters, tenant, limiter, cache } = context;
  const key = cacheKey(metric, context);

  const request = async (query: string, range: QueryRange) => {
    const options = { signal, ...(tenant === undefined ? {} : { tenant }) };
    const send = () => fetchPrometheus<RangeResult>("query_range", { query, ...range }, options);
    return (await limiter.run(send, signal)).data;
  };
  const drawn = latest ? { ...span, end: span.end + span.step } : span;
  const run = async (m: Metric) => {
    const query = tileQuery(m, filters, span.step);
    const data = await request(query, span);
    if (!latest) return data;
    const point = { start: latest, end: latest, step: 1 };
    let last = await request(tileQuery(m, filters), point);
    if (!last.result.length && !data.result.length) last = await request(query, point);
    appendPoints(data.result, last.result, drawn.end);
    return data;
  };

  let { kind } = metric;
  let data = await run(metric);
  if (kind !== "native" && data.result.some(row => row.histograms)) {
    kind = "native";
    data = await run({ ...metric, kind });
  }
  const tileData = { ...toDrawing(kind, data, drawn), kind, end: latest ?? span.end };
  cache.delete(key);
  cache.set(key, tileData);
  if (cache.size > 600) cache.delete(cache.keys().next().value!);
  return tileData;
}

/** appendPoints adds series with one point to the rows that have the same labels, at the given time. */
function appendPoints(rows: Series[], points: Series[], time: number) {
  for (const { metric, values, histograms } of points) {
    let row = rows.find(r => JSON.stringify(r.metric) === JSON.stringify(metric));
    if (!row) rows.push((row = { metric }));
    if (values) (row.values ??= []).push([time, values[0]![1]]);
    if (histograms) (row.histograms ??= []).push([time, histograms[0]![1]]);
  }
}
