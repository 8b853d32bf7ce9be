// Query execution for a panel: step alignment, cost estimation, time-shifted comparison and cancellation.
import { useRef } from "preact/hooks";
import {
  fetchJSON,
  RequestError,
  fetchPrometheus,
  type APIResponse,
  type Labels,
  type RangeResult,
  type Series,
} from "../../../api";
import { readsWholeTenant } from "../../../header";
import { useRequest, type RequestState } from "../../../request";
import { formatBytes, formatCount } from "../../../format";
import type { QueryRange } from "../../../graph";
import { lookback } from "../../../tile";
import { formatRoughDuration, formatDuration, now, parseDuration, stepFor } from "../../../time";
import { getParam } from "../../../url";
import type { PanelState, TimeSettings } from "./state";

/** maxSeries is the series limit sent with each query. */
export const maxSeries = 1000;
/** maxDrawnSeries is the highest number of series that a graph draws. */
export const maxDrawnSeries = 100;

const maxPoints = 11000;

/** QueryStats is the cost of a query. The fields have the same names as in api/v1/queries. */
export interface QueryStats {
  seconds: number;
  cpu_seconds: number;
  queue_seconds: number;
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

/** DayRange reports whether a selector read a range of UTC days from rollups. Both dates are inclusive. */
export interface DayRange {
  tenant: string;
  selector: string;
  first: string;
  last: string;
  source: "rollup" | "raw";
  reason?: string;
}

/** Sample is one element of an instant vector. */
export interface Sample {
  metric: Labels;
  value?: [number, string];
  histogram?: [number, { count: string; sum: string; buckets?: [number, string, string, string][] }];
}

/** QueryResult is a query response together with the expression and time range that produced it. */
export interface QueryResult {
  expr: string;
  span: QueryRange;
  type: string;
  rows: Series[];
  /** earlier holds the series of the comparison query, shifted into the displayed time range. */
  earlier?: Series[] | undefined;
  /** samples holds the result of an instant query that returned a vector. */
  samples?: Sample[];
  /** hasData is false if the result is empty. */
  hasData: boolean;
  /** text is the value of a scalar or string result. */
  text?: string;
  /** response is the whole API response. It is set only for the JSON tab. */
  response?: object | undefined;
  /** annotations holds the warnings and infos of the response. */
  annotations: string[];
  stats?: QueryStats | undefined;
  days?: DayRange[] | undefined;
  /** elapsedMs is the duration of the request as measured in the browser. */
  elapsedMs: number;
  /** receivedAt is the performance.now() time at which the response arrived. */
  receivedAt: number;
}

/**
 * alignRange aligns start and end to multiples of the step, so that a refresh evaluates the same
 * timestamps. It throws if the range has too many points.
 */
function alignRange({ range, end = now(), step }: TimeSettings, width: number): QueryRange {
  const alignedStep = step ?? stepFor(range, width);
  if (range / alignedStep > maxPoints) {
    const minStep =
      [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 21600, 86400].find(s => range / s <= maxPoints) ?? 604800;
    throw new RequestError(
      `Too many points: a step of ${formatDuration(alignedStep)} gives ${Math.floor(range / alignedStep)}, ` +
        `and the limit is ${maxPoints}. Use a step of at least ${formatDuration(minStep)}.`,
      400,
    );
  }
  const last = Math.floor(end / alignedStep) * alignedStep;
  return { start: last - Math.floor(range / alignedStep) * alignedStep, end: last, step: alignedStep };
}

interface InstantResult {
  resultType: string;
  result: unknown;
  stats?: { storage?: QueryStats; days?: DayRange[] };
}

async function runInstant(
  expr: string,
  times: TimeSettings,
  options: object,
  keepResponse: boolean,
): Promise<Omit<QueryResult, "elapsedMs" | "receivedAt" | "hasData">> {
  const time = times.end ?? now();
  const params = { query: expr, time: time.toFixed(3), limit: maxSeries, stats: "storage" };
  const response = await fetchPrometheus<InstantResult>("query", params, options);
  const { data, warnings = [], infos = [] } = response;

  const result = {
    expr,
    span: { start: time, end: time, step: 1 },
    type: data.resultType,
    rows: [],
    response: keepResponse ? response : undefined,
    annotations: [...warnings, ...infos],
    stats: data.stats?.storage,
    days: data.stats?.days,
  };

  if (data.resultType === "scalar" || data.resultType === "string") {
    return { ...result, text: (data.result as [number, string])[1] };
  }
  return data.resultType === "matrix"
    ? { ...result, rows: data.result as Series[] }
    : { ...result, samples: data.result as Sample[] };
}

const expensiveBytes = 1e9;
const minEstimatedRange = 86400;

/**
 * expensiveKind is the RequestError kind for a query that would read 1 GB or more. Such a query runs only
 * after the user confirms.
 */
export const expensiveKind = "expensive";

/**
 * checkCost throws if a query over one day or more is estimated to read 1 GB or more. If the estimate
 * fails, the query is allowed.
 */
async function checkCost(expr: string, { start, end, step }: QueryRange, { signal }: { signal: AbortSignal }) {
  if (end - start < minEstimatedRange || !(await readsWholeTenant())) return;
  const estimate = await fetchJSON<{ bytes: number; blocks: number }>(
    "api/v1/estimate",
    { query: expr, start, end, step },
    { signal },
  ).catch(() => null);
  if (!estimate || estimate.bytes < expensiveBytes) return;
  throw new RequestError(
    `Expensive query: it would read ${formatBytes(estimate.bytes)} from ${formatCount(estimate.blocks, "block")}.`,
    0,
    0,
    expensiveKind,
  );
}

async function runRange(
  expr: string,
  times: TimeSettings,
  before: string,
  width: number,
  options: { signal: AbortSignal },
  confirmed: boolean,
): Promise<Omit<QueryResult, "elapsedMs" | "receivedAt" | "hasData">> {
  let span = alignRange(times, width);
  const offset = parseDuration(before) || 0;
  if (!confirmed) await checkCost(expr, span, options);

  const queryAt = (shift: number, start = span.start): Promise<APIResponse<RangeResult>> =>
    fetchPrometheus<RangeResult>(
      "query_range",
      {
        query: expr,
        start: start - shift,
        end: span.end - shift,
        step: span.step,
        limit: maxSeries,
        ...(shift ? {} : { stats: "storage" }),
      },
      shift ? { ...options, headers: {} } : options,
    );

  const [{ data, warnings = [], infos = [] }, shifted] = await Promise.all([
    queryAt(0),
    offset ? queryAt(offset) : undefined,
  ]);
  if (!data.result.length && !shifted?.data.result.length && span.step > lookback) {
    // A new series can begin after the last step. An unaligned query of the whole range could not use rollups.
    const end = Math.floor(times.end ?? now());
    span = { ...span, start: span.start + end - span.end, end };
    const last = await queryAt(0, end);
    data.result = last.data.result;
    if (!data.result.length) span = alignRange(times, width);
    warnings.push(...(last.warnings ?? []).filter(w => !warnings.includes(w)));
  }
  const earlier = shifted?.data.result.map(row => ({
    ...row,
    ...(row.values ? { values: row.values.map(([t, v]): [number, string] => [t + offset, v]) } : {}),
  }));

  return {
    expr,
    span,
    type: data.resultType,
    rows: data.result,
    earlier,
    annotations: [...warnings, ...infos],
    stats: data.stats?.storage as QueryStats | undefined,
    days: data.stats?.days as DayRange[] | undefined,
  };
}

/**
 * newQueryID returns a random ID with which the page polls a query's progress. crypto.randomUUID would
 * require HTTPS.
 */
const newQueryID = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(16)), b => b.toString(16).padStart(2, "0")).join("");

/** QueryRun holds the state of a panel's running query and its last result. */
export interface QueryRun extends RequestState<QueryResult | null> {
  id: string;
  since: number;
  stop: () => boolean;
  /** confirm runs a query that was held back as expensive. */
  confirm: () => void;
}

/**
 * useQuery runs a query whenever the expression, view, time range, tenant or generation changes. It also
 * repeats the query every interval seconds.
 */
export function useQuery(
  panel: PanelState,
  expr: string,
  times: TimeSettings,
  width: () => number,
  generation: number,
  interval: number,
): QueryRun {
  const confirmed = useRef("");
  const inFlight = useRef<{ id: string; since: number; stop: AbortController } | null>(null);

  const request = useRequest<QueryResult | null>(
    async signal => {
      if (!expr.trim()) return null;
      const attempt = { id: newQueryID(), since: performance.now(), stop: new AbortController() };
      inFlight.current = attempt;
      const options = {
        signal: AbortSignal.any([signal, attempt.stop.signal]),
        headers: { "X-Duramen-Query": attempt.id },
        browsing: false,
      };

      try {
        const result =
          panel.view !== "graph"
            ? await runInstant(expr, times, options, panel.view === "json")
            : await runRange(expr, times, panel.before, width(), options, confirmed.current === expr);
        const receivedAt = performance.now();
        return {
          ...result,
          hasData: result.text !== undefined || result.rows.length > 0 || (result.samples?.length ?? 0) > 0,
          receivedAt,
          elapsedMs: receivedAt - attempt.since,
        };
      } catch (err) {
        if (attempt.stop.signal.aborted) {
          throw new RequestError(
            `Query stopped after ${formatRoughDuration((performance.now() - attempt.since) / 1000)}.`,
            0,
          );
        }
        throw err;
      } finally {
        if (inFlight.current === attempt) inFlight.current = null;
      }
    },
    [expr, panel.view, panel.before, times.range, times.end, times.step, getParam("tenant"), generation],
    interval,
  );

  return {
    ...request,
    id: inFlight.current?.id ?? "",
    since: inFlight.current?.since ?? 0,
    confirm() {
      confirmed.current = expr;
      request.reload();
    },
    stop() {
      inFlight.current?.stop.abort();
      return inFlight.current !== null;
    },
  };
}
