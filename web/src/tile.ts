// Pure functions that group series names into metric families and build the default query of each metric.
import { formatLabelName, formatMatcher, formatSelector } from "./format";
import { formatDuration } from "./time";
import { unitOf } from "./unit";

/**
 * Kind is the metric type, which determines the default query. "native" and "classic" are histograms.
 * "mean" is a metric that has only _sum and _count series.
 */
export type Kind = "counter" | "gauge" | "native" | "classic" | "summary" | "mean" | "info";

/** Metric is a metric family, which may be stored under several series names. */
export interface Metric {
  /** name is the family name, without a _bucket, _sum or _count suffix. */
  name: string;
  kind: Kind;
  help: string;
  unit: string;
  /** series is the number of active series or an upper bound for it. It is undefined if unknown. */
  series?: number | undefined;
}

/** Metadata is the response data of the metadata API, keyed by metric family. */
export type Metadata = Record<string, { type: string; help: string; unit: string }[] | undefined>;

/**
 * metricsOf groups series names into metric families and preserves their order. series returns the series
 * count of a name.
 */
export function metricsOf(
  names: string[],
  metadata: Metadata = {},
  series: (name: string) => number | undefined = () => undefined,
): Metric[] {
  const nameSet = new Set(names);
  const metadataOf = (name: string) => metadata[name]?.[0] ?? metadata[name.replace(/_total$/, "")]?.[0];
  const metric = (name: string, kind: Kind, seriesName = name): Metric => {
    const { help = "", unit = "" } = metadataOf(name) ?? {};
    return { name, kind, help, unit: unitOf(name) || unit, series: series(seriesName) };
  };

  return names.flatMap(name => {
    const [, base = "", suffix = ""] = /^([^]+)_(bucket|sum|count|created)$/.exec(name) ?? [];
    const hasSumAndCount = nameSet.has(base + "_sum") && nameSet.has(base + "_count");
    if (
      base &&
      nameSet.has(base) &&
      (hasSumAndCount || suffix === "created" || metadataOf(base)?.type === "histogram")
    ) {
      return [];
    }

    if (suffix === "bucket") return metric(base, "classic", name);
    if (
      (base && nameSet.has(base + "_bucket")) ||
      (suffix === "created" && (hasSumAndCount || nameSet.has(base + "_total")))
    ) {
      return [];
    }

    if (suffix && hasSumAndCount) return suffix === "count" ? metric(base, "mean", name) : [];
    return metric(name, kindOf(name, metadataOf(name)?.type, nameSet));
  });
}

/**
 * kindOf returns the kind of a metric from its metadata type. If the type is unknown, it infers the kind
 * from the name.
 */
function kindOf(name: string, type = "", nameSet: Set<string>): Kind {
  if (/_info$/.test(name) || type === "info") return "info";
  if (type === "histogram" || type === "gaugehistogram") return "native";
  if (type === "summary" || (nameSet.has(name + "_sum") && nameSet.has(name + "_count"))) {
    return nameSet.has(name + "_bucket") ? "native" : "summary";
  }
  return type === "counter" || ((!type || type === "unknown") && /_(total|count|sum|bucket)$/.test(name))
    ? "counter"
    : "gauge";
}

type Filters = Record<string, string>;

/** lookback is the number of seconds for which a selector without a range returns a sample. */
export const lookback = 300;

/** rateWindow returns the range of rate() in seconds: 5 minutes, or the step if that is longer. */
const rateWindow = (step: number) => Math.max(lookback, step);

/** coverStep returns an expression for a selector that also finds the series between two steps. */
export const coverStep = (selector: string, step: number) =>
  step > lookback ? `last_over_time(${selector}[${formatDuration(step)}])` : selector;

/** fitWindows adapts all ranges in a query of this module to another step. It skips quoted strings. */
export const fitWindows = (query: string, step: number) =>
  query.replace(/("(?:\\.|[^"\\])*")|\[\w+\]/g, (_, quoted) => quoted ?? `[${formatDuration(rateWindow(step))}]`);

/** cpuModeLabels lists the CPU counters whose modes add up to a constant, with the label of the mode. */
const cpuModeLabels = new Map([
  ["node_cpu_seconds_total", "mode"],
  ["windows_cpu_time_total", "mode"],
  ["system_cpu_time_seconds_total", "state"],
]);

/** idleMatchers returns the matchers that exclude the idle time of a CPU counter, unless a filter selects the mode. */
export function idleMatchers(name: string, filters: Filters): string[] {
  const label = cpuModeLabels.get(name);
  return label && !(label in filters) ? [formatMatcher(label, "idle", "!=")] : [];
}

/**
 * rateLag returns the delay in seconds with which a change appears in a metric's graph. A rate lags by half
 * its window.
 */
export const rateLag = ({ kind }: Metric, step: number) =>
  ["gauge", "summary", "info"].includes(kind) ? 0 : rateWindow(step) / 2;

/** queryBuilders returns functions that build the selector and the rate() expression of a metric for a name suffix. */
function queryBuilders({ name }: Metric, filters: Filters, step: number) {
  const matchers = Object.entries(filters).map(([label, value]) => formatMatcher(label, value));
  const select = (suffix = "") => formatSelector(name + suffix, [...matchers, ...idleMatchers(name, filters)]);
  return { of: select, rate: (suffix = "") => `rate(${select(suffix)}[${formatDuration(rateWindow(step))}])` };
}

/** defaultQuery returns the query that graphs a metric. filters holds required label values, and step is in seconds. */
export function defaultQuery(metric: Metric, filters: Filters = {}, step = 0): string {
  const { of: select, rate } = queryBuilders(metric, filters, step);
  const last = coverStep(select(), step);
  switch (metric.kind) {
    case "counter":
    case "native":
      return `sum(${rate()})`;
    case "classic":
      return `sum by (le) (${rate("_bucket")})`;
    case "summary":
      return `avg by (quantile) (${last})`;
    case "mean":
      return `sum(${rate("_sum")}) / sum(${rate("_count")})`;
    case "info":
      // A whole step would count a replaced series and its successor, so it is only the fallback.
      return `count(${select()})` + (step > lookback ? ` or count(${last})` : "");
    case "gauge":
      return metric.series === 1
        ? last
        : ["avg", "min", "max"].map(f => `label_replace(${f}(${last}), "of", "${f}", "", "")`).join(" or ");
  }
}

/**
 * tileQuery returns the query that a tile draws. It always aggregates a gauge, because the series count omits
 * the series that have ended.
 *
 * rate() divides by the whole window even if the samples cover only a part of it, so a new counter with a
 * constant rate appears to ramp up. Until the metric is one window old, the tile draws irate() instead. The
 * choice applies to the whole metric. If it applied to each series, a replaced series and its successor
 * would both be counted for one window.
 */
export function tileQuery(metric: Metric, filters: Filters = {}, step = 0): string {
  const query = defaultQuery({ ...metric, series: undefined }, filters, step);
  if (metric.kind !== "counter") return query;
  const { of: select } = queryBuilders(metric, filters, step);
  const window = formatDuration(rateWindow(step));
  return `${query} and count(${select()} offset ${window}) or sum(irate(${select()}[${window}]))`;
}

/** tileQuantile is the quantile that a histogram tile shows. A lower quantile would hide rare slow requests. */
export const tileQuantile = 0.99;

/** breakdownQuery returns a query that computes a tile's value separately for each value of a label. */
export function breakdownQuery(metric: Metric, label: string, filters: Filters = {}, step = 0): string {
  const { of: select, rate } = queryBuilders(metric, filters, step);
  const by = formatLabelName(label);
  switch (metric.kind) {
    case "counter":
      return `sum by (${by}) (${rate()})`;
    case "native":
      return `histogram_quantile(${tileQuantile}, sum by (${by}) (${rate()}))`;
    case "classic":
      return `histogram_quantile(${tileQuantile}, sum by (${by}, le) (${rate("_bucket")}))`;
    case "summary":
      return `max by (${by}) (${coverStep(select(), step)})`;
    case "mean":
      return `sum by (${by}) (${rate("_sum")}) / sum by (${by}) (${rate("_count")})`;
    case "info":
      return `count by (${by}) (${select()})`;
    case "gauge":
      return `avg by (${by}) (${coverStep(select(), step)})`;
  }
}

/** seriesNameOf returns the __name__ under which a metric's series are stored. */
export const seriesNameOf = ({ name, kind }: Metric) =>
  name + (kind === "classic" ? "_bucket" : kind === "mean" ? "_count" : "");

/** valueLabels holds the caption of a tile's value for each metric kind. */
export const valueLabels: Record<Kind, string> = {
  counter: "rate",
  gauge: "average",
  native: "p99",
  classic: "p99",
  summary: "highest quantile",
  mean: "mean",
  info: "count",
};
