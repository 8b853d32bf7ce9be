// Which names are one metric, of what kind it is, and which query says most about it. Nothing here asks or draws.
import { labelName, matcher, selector } from "./format";
import { duration } from "./time";
import { unitOf } from "./unit";

/** Kind decides what is asked. Native and classic histograms become heat maps; a mean has a sum and a count only. */
export type Kind = "counter" | "gauge" | "native" | "classic" | "summary" | "mean" | "info";

/** Metric is what people take for one, whatever series it is stored in. */
export interface Metric {
  /** name is that of the family: without _bucket, _sum and _count where they belong together. */
  name: string;
  kind: Kind;
  help: string;
  unit: string;
  /** series is how many there are in memory, or at most; undefined when nobody knows. */
  series?: number | undefined;
}

/** Described is what the endpoint metadata says about a family. */
export type Described = Record<string, { type: string; help: string; unit: string }[] | undefined>;

/** metricsOf joins names to metrics, in the order of the names. series returns how many a name has. */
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

/** kindOf trusts the type that a sender told, and else the name. */
function kindOf(name: string, type = "", has: Set<string>): Kind {
  if (/_info$/.test(name) || type === "info") return "info";
  if (type === "histogram" || type === "gaugehistogram") return "native";
  if (type === "summary" || (has.has(name + "_sum") && has.has(name + "_count")))
    return has.has(name + "_bucket") ? "native" : "summary";
  return type === "counter" || ((!type || type === "unknown") && /_(total|count|sum|bucket)$/.test(name)) ? "counter" : "gauge";
}

type Where = Record<string, string>;

/** windowOf returns how many seconds a rate looks back: no less than a step. */
const windowOf = (step: number) => Math.max(300, step);

/** lagOf returns by how many seconds a metric's line shows a change late. */
export const lagOf = ({ kind }: Metric, step: number) => (["gauge", "summary", "info"].includes(kind) ? 0 : windowOf(step) / 2);

/** part returns functions that write a selector of a metric's series, and their rate. */
function part({ name }: Metric, where: Where, step: number) {
  const matchers = Object.entries(where).map(([label, value]) => matcher(label, value));
  const of = (suffix = "") => selector(name + suffix, matchers);
  return { of, rate: (suffix = "") => `rate(${of(suffix)}[${duration(windowOf(step))}])` };
}

/** expression returns a metric's query. where are values of labels that its series must have, step is in seconds. */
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
 * tileExpression returns the query that a tile draws. It differs from expression only for counters.
 *
 * rate() divides by the whole window even if the samples cover only a part of it, so a new counter with a
 * constant rate appears to ramp up. Until the metric is one window old, the tile draws irate() instead.
 * The choice applies to the whole metric. If it applied to each series, a replaced series and its
 * successor would both be counted for one window.
 */
export function tileExpression(metric: Metric, where: Where = {}, step = 0): string {
  const query = expression(metric, where, step);
  if (metric.kind !== "counter") return query;
  const { of } = part(metric, where, step);
  const window = duration(windowOf(step));
  return `${query} and count(${of()} offset ${window}) or sum(irate(${of()}[${window}]))`;
}

/** share is of how many of a histogram's values a tile says the bound: few slow ones hurt, and 9 of 10 hide them. */
export const share = 0.99;

/** split returns the query for the number on a metric's tile, for each value of a label. */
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

/** stored returns the name that a metric's series have. */
export const stored = ({ name, kind }: Metric) => name + (kind === "classic" ? "_bucket" : kind === "mean" ? "_count" : "");

/** says tells what the number on a tile is, for people who do not read PromQL. */
export const says: Record<Kind, string> = {
  counter: "per second",
  gauge: "average",
  native: "99 % are below",
  classic: "99 % are below",
  summary: "highest quantile",
  mean: "average of each",
  info: "how many",
};
