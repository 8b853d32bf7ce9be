// Requests of the Cardinality page: series counts, their growth, and the queries of each metric.
import { fetchJSON, fetchPrometheus, parseValue, type Labels } from "../../../api";
import { formatLabelName, formatMatcher, quote } from "../../../format";
import { now } from "../../../time";

/** ValueCount is the number of active series that have one value of a label. */
export interface ValueCount {
  label_value: string;
  series_count: number;
}

/** LabelCount describes one label. The series count and the values are known only for the largest labels. */
export interface LabelCount {
  label_name: string;
  label_values_count: number;
  approximate?: boolean;
  series_count?: number;
  cardinality?: ValueCount[];
}

/** Cardinality describes the active series that match a selector. */
export interface Cardinality {
  series: number;
  /** metrics is the label __name__. */
  metrics: LabelCount;
  /** labels is sorted by the number of values, in descending order. */
  labels: LabelCount[];
  /** focus is the label whose values are shown. It is undefined if the series have no labels. */
  focus: LabelCount | undefined;
  /** day is the UTC day whose series are counted, such as 2026-03-01. It is undefined for the active series. */
  day?: string;
  warnings?: string[];
}

/** maxRows is the largest limit that the cardinality API accepts. */
export const maxRows = 500;
/** detailedLabels is the number of labels whose series are counted. Each label costs a pass over its series. */
const detailedLabels = 10;

/** fetchCardinality counts the series of a selector. If focus is empty, the label with the most values is used. */
export async function fetchCardinality(selector: string, focus: string, signal: AbortSignal): Promise<Cardinality> {
  const request = <T>(path: string, params: [string, string][]) =>
    fetchJSON<T>(
      "prometheus/api/v1/cardinality/" + path,
      [["selector", selector], ["limit", String(maxRows)], ...params],
      { method: "POST", signal },
    );

  const names = await request<{ cardinality: LabelCount[] }>("label_names", []);
  const labels = names.cardinality.filter(l => l.label_name !== "__name__");
  const focused = (labels.find(l => l.label_name === focus) ?? labels[0])?.label_name;
  const wanted = new Set([
    "__name__",
    focused ?? "__name__",
    ...labels.slice(0, detailedLabels).map(l => l.label_name),
  ]);
  const values = await request<{ labels: LabelCount[] }>(
    "label_values",
    [...wanted].map(name => ["label_names[]", name]),
  );

  const detailed = new Map(values.labels.map(l => [l.label_name, l]));
  return {
    // The total in the response ignores the selector, but every series has a metric name.
    series: detailed.get("__name__")?.series_count ?? 0,
    metrics: detailed.get("__name__") ?? { label_name: "__name__", label_values_count: 0 },
    labels: labels.map(l => detailed.get(l.label_name) ?? l),
    focus: focused === undefined ? undefined : detailed.get(focused),
  };
}

/** withMatcher returns a selector that has one more matcher. */
export function withMatcher(selector: string, matcher: string): string {
  const text = selector.trim();
  if (!text.endsWith("}")) return `${text}{${matcher}}`;
  const open = text.slice(0, -1).trimEnd();
  return `${open}${/[{,]$/.test(open) ? "" : ", "}${matcher}}`;
}

/** anyOf returns a regular expression that matches exactly the given texts. */
export const anyOf = (texts: string[]) => texts.map(t => t.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|");

/** Change holds counts by name, now and at an earlier time. A missing name has the count 0. */
export interface Change {
  now: Map<string, number>;
  before: Map<string, number>;
}

/** Growth compares the series that receive samples now with those at an earlier time. */
export interface Growth {
  /** metrics counts series by metric, values counts series by value of the focused label. */
  metrics: Change;
  values: Change;
  /** labels counts distinct values by label name. It covers only the labels in comparedLabels. */
  labels: Change;
  comparedLabels: string[];
}

/**
 * fetchGrowth compares the current series with the series of some seconds ago. The ingesters keep no history
 * of their counts, so it uses instant queries, which read each series several times.
 */
export async function fetchGrowth(
  selector: string,
  { labels, focus }: Cardinality,
  seconds: number,
  signal: AbortSignal,
): Promise<Growth> {
  const all = selector || '{__name__!=""}';
  const end = now();
  const count = async (query: string, key: string, time: number) => {
    const { data } = await fetchPrometheus<{ result: { metric: Labels; value: [number, string] }[] }>(
      "query",
      { query, time },
      { signal },
    );
    return new Map(data.result.map(s => [s.metric[key] ?? "", parseValue(s.value[1])]));
  };
  const compare = async (query: string, key: string): Promise<Change> => {
    if (!query) return { now: new Map(), before: new Map() };
    const [current, before] = await Promise.all([count(query, key, end), count(query, key, end - seconds)]);
    return { now: current, before };
  };
  const countBy = (label: string, matcher: string) =>
    `count by (${formatLabelName(label)}) (${withMatcher(all, matcher)})`;

  const comparedLabels = labels.slice(0, detailedLabels).map(l => l.label_name);
  const distinctValues = comparedLabels.map(
    name => `label_replace(count(${countBy(name, formatMatcher(name, "", "!="))}), "name", ${quote(name)}, "", "")`,
  );
  const shownValues = anyOf(focus?.cardinality?.map(v => v.label_value) ?? []);
  const focused = focus?.label_name ?? "";
  return {
    metrics: await compare(`count by (__name__) (${all})`, "__name__"),
    values: await compare(focused && countBy(focused, formatMatcher(focused, shownValues, "=~")), focused),
    labels: await compare(distinctValues.join(" or "), "name"),
    comparedLabels,
  };
}

/** LastQuery describes the most recent query of a metric. The fields are missing if there was none. */
export interface LastQuery {
  /** last_queried is a day in UTC, such as 2026-03-01. */
  last_queried?: string;
  queried_by?: { kind: string; name: string };
}

export interface MetricUse extends LastQuery {
  name: string;
  series: number;
  unused: boolean;
  dropped: boolean;
}

/** MetricUsage is the response of api/v1/metric_usage. */
export interface MetricUsage {
  /** observed_since is the time at which recording began, in milliseconds. */
  observed_since: number;
  unused_days: number;
  series: number;
  unused_series: number;
  unused_metrics: number;
  /** metrics is sorted by series, in descending order. */
  metrics: MetricUse[];
  /** unnamed lists recent selectors that may read any metric. */
  unnamed: (LastQuery & { selector: string })[];
  warnings: string[];
  drop_series: string[];
}

export const fetchMetricUsage = (days: string, signal: AbortSignal) =>
  fetchJSON<MetricUsage>("api/v1/metric_usage", { unused_days: days, limit: 10_000 }, { signal });
