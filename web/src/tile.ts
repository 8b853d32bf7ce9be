// Pure functions that group series names into metric families and build the default query of each metric.
import { labelName, matcher, selector } from "./format";
import { duration } from "./time";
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
export type Described = Record<string, { type: string; help: string; unit: string }[] | undefined>;

/**
 * metricsOf groups series names into metric families and preserves their order. series returns the series
 * count of a name.
 */
export function metricsOf(
  names: string[],
  described: Described = {},
  series: (name: string) => number | undefined = () => undefined,
): Metric[] {
  const has = new Set(names);
  const about = (name: string) => described[name]?.[0] ?? described[name.replace(/_total$/, "")]?.[0];
  const metric = (name: string, kind: Kind, stored = name): Metric => {
    const { help = "", unit = "" } = about(name) ?? {};
    return { name, kind, help, unit: unitOf(name) || unit, series: series(stored) };
  };
  return names.flatMap(name => {
    const [, base = "", part = ""] = /^([^]+)_(bucket|sum|count|created)$/.exec(name) ?? [];
    const summed = has.has(base + "_sum") && has.has(base + "_count");
    if (base && has.has(base) && (summed || part === "created" || about(base)?.type === "histogram")) return [];
    if (part === "bucket") return metric(base, "classic", name);
    if ((base && has.has(base + "_bucket")) || (part === "created" && (summed || has.has(base + "_total")))) return [];
    if (part && summed) return part === "count" ? metric(base, "mean", name) : [];
    return metric(name, kindOf(name, about(name)?.type, has));
  });
}

/**
 * kindOf returns the kind of a metric from its metadata type. If the type is unknown, it infers the kind
 * from the name.
 */
function kindOf(name: string, type = "", has: Set<string>): Kind {
  if (/_info$/.test(name) || type === "info") return "info";
  if (type === "histogram" || type === "gaugehistogram") return "native";
  if (type === "summary" || (has.has(name + "_sum") && has.has(name + "_count")))
    return has.has(name + "_bucket") ? "native" : "summary";
  return type === "counter" || ((!type || type === "unknown") && /_(total|count|sum|bucket)$/.test(name)) ? "counter" : "gauge";
}

type Where = Record<string, string>;

/** rateWindow returns the range of rate() in seconds: 5 minutes, or the step if that is longer. */
const windowOf = (step: number) => Math.max(300, step);

/**
 * rateLag returns the delay in seconds with which a change appears in a metric's graph. A rate lags by half
 * its window.
 */
export const lagOf = ({ kind }: Metric, step: number) => (["gauge", "summary", "info"].includes(kind) ? 0 : windowOf(step) / 2);

/** queryBuilders returns functions that build the selector and the rate() expression of a metric for a name suffix. */
function part({ name }: Metric, where: Where, step: number) {
  const matchers = Object.entries(where).map(([label, value]) => matcher(label, value));
  const of = (suffix = "") => selector(name + suffix, matchers);
  return { of, rate: (suffix = "") => `rate(${of(suffix)}[${duration(windowOf(step))}])` };
}

/** defaultQuery returns the query that graphs a metric. filters holds required label values, and step is in seconds. */
export function expression(metric: Metric, where: Where = {}, step = 0): string {
  const { of, rate } = part(metric, where, step);
  switch (metric.kind) {
    case "counter":
    case "native":
      return `sum(${rate()})`;
    case "classic":
      return `sum by (le) (${rate("_bucket")})`;
    case "summary":
      return `avg by (quantile) (${of()})`;
    case "mean":
      return `sum(${rate("_sum")}) / sum(${rate("_count")})`;
    case "info":
      return `count(${of()})`;
    case "gauge":
      return metric.series === 1
        ? of()
        : ["avg", "min", "max"].map(f => `label_replace(${f}(${of()}), "of", "${f}", "", "")`).join(" or ");
  }
}

/**
 * tileQuery returns the query that a tile draws. It differs from defaultQuery only for counters.
 *
 * rate() divides by the whole window even if the samples cover only a part of it, so a new counter with a
 * constant rate appears to ramp up. Until the metric is one window old, the tile draws irate() instead. The
 * choice applies to the whole metric. If it applied to each series, a replaced series and its successor
 * would both be counted for one window.
 */
export function tileExpression(metric: Metric, where: Where = {}, step = 0): string {
  const query = expression(metric, where, step);
  if (metric.kind !== "counter") return query;
  const { of } = part(metric, where, step);
  const window = duration(windowOf(step));
  return `${query} and count(${of()} offset ${window}) or sum(irate(${of()}[${window}]))`;
}

/** tileQuantile is the quantile that a histogram tile shows. A lower quantile would hide rare slow requests. */
export const share = 0.99;

/** breakdownQuery returns a query that computes a tile's value separately for each value of a label. */
export function split(metric: Metric, label: string, where: Where = {}, step = 0): string {
  const { of, rate } = part(metric, where, step);
  const by = labelName(label);
  switch (metric.kind) {
    case "counter":
      return `sum by (${by}) (${rate()})`;
    case "native":
      return `histogram_quantile(${share}, sum by (${by}) (${rate()}))`;
    case "classic":
      return `histogram_quantile(${share}, sum by (${by}, le) (${rate("_bucket")}))`;
    case "summary":
      return `max by (${by}) (${of()})`;
    case "mean":
      return `sum by (${by}) (${rate("_sum")}) / sum by (${by}) (${rate("_count")})`;
    case "info":
      return `count by (${by}) (${of()})`;
    case "gauge":
      return `avg by (${by}) (${of()})`;
  }
}

/** seriesNameOf returns the __name__ under which a metric's series are stored. */
export const stored = ({ name, kind }: Metric) => name + (kind === "classic" ? "_bucket" : kind === "mean" ? "_count" : "");

/** valueLabels holds the caption of a tile's value for each metric kind. */
export const says: Record<Kind, string> = {
  counter: "rate",
  gauge: "average",
  native: "p99",
  classic: "p99",
  summary: "highest quantile",
  mean: "mean",
  info: "count",
};
