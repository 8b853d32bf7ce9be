// Graph overlays: the time of the last sample, and exemplars.
import { parseValue, fetchPrometheus, type Labels } from "../../../api";
import { loadEditor } from "./field";
import type { Exemplar } from "./plot";
import type { Sample, QueryResult } from "./run";

const maxSelectors = 4;

/**
 * fetchLastSampleTime returns the time of the last sample of the selector that ends first. It returns
 * undefined if all selectors have samples up to the end of the range. After that time, a rate changes only
 * because its window empties.
 *
 * Selectors without a metric name are skipped. timestamp() drops the name, which could produce duplicate
 * series.
 */
export async function fetchLastSampleTime(
  { expr, span, rows }: QueryResult,
  signal: AbortSignal,
): Promise<number | undefined> {
  if (!rows.length) return undefined;
  const { selectors } = await loadEditor();
  const texts = [
    ...new Set(
      selectors(expr)
        .filter(s => s.metric)
        .map(s => s.text),
    ),
  ].slice(0, maxSelectors);

  const queryValue = async (query: string, time: number): Promise<number | undefined> => {
    const value = (await fetchPrometheus<{ result: Sample[] }>("query", { query, time }, { signal })).data.result[0]
      ?.value;
    return value && parseValue(value[1]);
  };

  const subqueryRange = `${Math.ceil(span.end - span.start) || 1}s:${Math.max(60, span.step)}s`;
  const last = await Promise.all(
    texts.map(
      async text =>
        (await queryValue(`max(timestamp(${text}))`, span.end)) ??
        (await queryValue(`max(max_over_time(timestamp(${text})[${subqueryRange}]))`, span.end)),
    ),
  );

  const first = Math.min(...last.filter(t => t !== undefined));
  return first < span.end - Math.max(45, span.step) ? first : undefined;
}

interface ExemplarSeries {
  exemplars: { labels: Labels; value: string; timestamp: number }[];
}

const maxExemplars = 500;

/**
 * fetchExemplars returns the exemplars of a query. If there are more than maxExemplars, it returns an
 * evenly spaced subset.
 */
export async function fetchExemplars({ expr, span }: QueryResult, signal: AbortSignal): Promise<Exemplar[]> {
  const { data } = await fetchPrometheus<ExemplarSeries[]>(
    "query_exemplars",
    { query: expr, start: span.start, end: span.end },
    { signal },
  );
  const all = data
    .flatMap(s => s.exemplars)
    .map((e): Exemplar => ({
      time: e.timestamp,
      value: parseValue(e.value),
      trace: e.labels.trace_id ?? e.labels.traceID ?? e.labels.traceId ?? "",
      labels: e.labels,
    }))
    .filter(exemplar => Number.isFinite(exemplar.value));
  return all.filter((_, i) => i % Math.ceil(all.length / maxExemplars) === 0);
}
