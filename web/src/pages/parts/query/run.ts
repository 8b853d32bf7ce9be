// Query execution for a panel: step alignment, cost estimation, time-shifted comparison and cancellation.
import { useRef } from "preact/hooks";
import { ask, Failure, prometheus, type Answer, type Labels, type Result, type Series } from "../../../api";
import { useAsk, type Asked } from "../../../ask";
import { bytes, count } from "../../../format";
import type { Span } from "../../../graph";
import { about, duration, now, seconds, stepFor } from "../../../time";
import { param } from "../../../url";
import type { One, Times } from "./state";

/** maxSeries is the series limit sent with each query. */
export const most = 1000;
/** maxDrawnSeries is the highest number of series that a graph draws. */
export const drawn = 100;

const mostPoints = 11000;

/** QueryStats is the cost of a query. The fields have the same names as in api/v1/queries. */
export interface Use {
  seconds: number;
  cpu_seconds: number;
  permit_seconds: number;
  ingesters_seconds: number;
  blocks_seconds: number;
  series: number;
  samples: number;
  blocks: number;
  bytes_read: number;
  bucket_requests: number;
  bucket_bytes: number;
  cached_bytes: number;
}

/** Sample is one element of an instant vector. */
export interface Sample {
  metric: Labels;
  value?: [number, string];
  histogram?: [number, { count: string; sum: string; buckets?: [number, string, string, string][] }];
}

/** QueryResult is a query response together with the expression and time range that produced it. */
export interface Shown {
  expr: string;
  span: Span;
  type: string;
  rows: Series[];
  /** earlier holds the series of the comparison query, shifted into the displayed time range. */
  earlier?: Series[] | undefined;
  /** samples holds the result of an instant query that returned a vector. */
  samples?: Sample[];
  /** hasData is false if the result is empty. */
  found: boolean;
  /** text is the value of a scalar or string result. */
  text?: string;
  /** response is the whole API response. It is set only for the JSON tab. */
  response?: object | undefined;
  /** annotations holds the warnings and infos of the response. */
  said: string[];
  use?: Use | undefined;
  /** elapsedMs is the duration of the request as measured in the browser. */
  took: number;
  /** receivedAt is the performance.now() time at which the response arrived. */
  came: number;
}

/**
 * alignRange aligns start and end to multiples of the step, so that a refresh evaluates the same
 * timestamps. It throws if the range has too many points.
 */
export function align({ range, end = now(), step }: Times, width: number): Span {
  const by = step ?? stepFor(range, width);
  if (range / by > mostPoints) {
    const least = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 21600, 86400].find(s => range / s <= mostPoints) ?? 604800;
    throw new Failure(
`Too many points: a step of ${duration(by)} gives ${Math.floor(range / by)}, ` +
`and the limit is ${mostPoints}. Use a step of at least ${duration(least)}.`,
      400,
    );
  }
  const last = Math.floor(end / by) * by;
  return { start: last - Math.floor(range / by) * by, end: last, step: by };
}

interface Instant {
  resultType: string;
  result: unknown;
  stats?: { storage?: Use };
}

async function instant(
  expr: string,
  times: Times,
  how: object,
  keepResponse: boolean,
): Promise<Omit<Shown, "took" | "came" | "found">> {
  const time = times.end ?? now();
  const params = { query: expr, time: time.toFixed(3), limit: most, stats: "storage" };
  const response = await prometheus<Instant>("query", params, how);
  const { data, warnings = [], infos = [] } = response;
  const shown = {
    expr,
    span: { start: time, end: time, step: 1 },
    type: data.resultType,
    rows: [],
    response: keepResponse ? response : undefined,
    said: [...warnings, ...infos],
    use: data.stats?.storage,
  };
  if (data.resultType === "scalar" || data.resultType === "string")
    return { ...shown, text: (data.result as [number, string])[1] };
  return data.resultType === "matrix"
    ? { ...shown, rows: data.result as Series[] }
    : { ...shown, samples: data.result as Sample[] };
}

const muchToRead = 1e9;
const longRange = 86400;

/**
 * expensiveKind is the RequestError kind for a query that would read 1 GB or more. Such a query runs only
 * after the user confirms.
 */
export const expensive = "expensive";

/**
 * checkCost throws if a query over one day or more is estimated to read 1 GB or more. If the estimate
 * fails, the query is allowed.
 */
async function weigh(expr: string, { start, end, step }: Span, { signal }: { signal: AbortSignal }) {
  if (end - start < longRange) return;
  const found = await ask<{ bytes: number; blocks: number }>(
    "api/v1/estimate",
    { query: expr, start, end, step },
    { signal },
  ).catch(() => null);
  if (!found || found.bytes < muchToRead) return;
  throw new Failure(`Expensive query: it would read ${bytes(found.bytes)} from ${count(found.blocks, "block")}.`, 0, 0, expensive);
}

async function range(
  expr: string,
  times: Times,
  before: string,
  width: number,
  how: { signal: AbortSignal },
  agreed: boolean,
): Promise<Omit<Shown, "took" | "came" | "found">> {
  const span = align(times, width);
  const back = seconds(before) || 0;
  if (!agreed) await weigh(expr, span, how);
  const at = (by: number): Promise<Answer<Result>> =>
    prometheus<Result>(
      "query_range",
      {
        query: expr,
        start: span.start - by,
        end: span.end - by,
        step: span.step,
        limit: most,
        ...(by ? {} : { stats: "storage" }),
      },
      by ? { ...how, headers: {} } : how,
    );
  const [{ data, warnings = [], infos = [] }, then] = await Promise.all([at(0), back ? at(back) : undefined]);
  const earlier = then?.data.result.map(row => ({
    ...row,
    ...(row.values ? { values: row.values.map(([t, v]): [number, string] => [t + back, v]) } : {}),
  }));
  return {
    expr,
    span,
    type: data.resultType,
    rows: data.result,
    earlier,
    said: [...warnings, ...infos],
    use: data.stats?.storage as Use | undefined,
  };
}

/**
 * newQueryID returns a random ID with which the page polls a query's progress. crypto.randomUUID would
 * require HTTPS.
 */
const newID = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), b => b.toString(16).padStart(2, "0")).join("");

/** QueryRun holds the state of a panel's running query and its last result. */
export interface Run extends Asked<Shown | null> {
  id: string;
  since: number;
  stop: () => boolean;
  /** confirm runs a query that was held back as expensive. */
  agree: () => void;
}

/**
 * useQuery runs a query whenever the expression, view, time range, tenant or generation changes. It also
 * repeats the query every interval seconds.
 */
export function useRun(one: One, expr: string, times: Times, width: () => number, turn: number, every: number): Run {
  const agreed = useRef("");
  const under = useRef<{ id: string; since: number; stop: AbortController } | null>(null);
  const asked = useAsk<Shown | null>(
    async signal => {
      if (!expr.trim()) return null;
      const mine = { id: newID(), since: performance.now(), stop: new AbortController() };
      under.current = mine;
      const how = { signal: AbortSignal.any([signal, mine.stop.signal]), headers: { "X-Duramen-Query": mine.id } };
      try {
        const shown =
          one.view !== "graph"
            ? await instant(expr, times, how, one.view === "json")
            : await range(expr, times, one.before, width(), how, agreed.current === expr);
        const came = performance.now();
        return {
          ...shown,
          found: shown.text !== undefined || shown.rows.length > 0 || (shown.samples?.length ?? 0) > 0,
          came,
          took: came - mine.since,
        };
      } catch (err) {
        if (mine.stop.signal.aborted) throw new Failure(`Query stopped after ${about((performance.now() - mine.since) / 1000)}.`, 0);
        throw err;
      } finally {
        if (under.current === mine) under.current = null;
      }
    },
    [expr, one.view, one.before, times.range, times.end, times.step, param("tenant"), turn],
    every,
  );
  return {
    ...asked,
    id: under.current?.id ?? "",
    since: under.current?.since ?? 0,
    agree() {
      agreed.current = expr;
      asked.again();
    },
    stop() {
      under.current?.stop.abort();
      return under.current !== null;
    },
  };
}
