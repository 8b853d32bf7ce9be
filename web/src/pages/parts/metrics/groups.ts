// Groups the metrics of the start page by the first word of their names, with application metrics first.
import type { Metric } from "../../../tile";
import type { Section } from "./grid";

/** infrastructure matches the prefixes of common exporters for hosts, Kubernetes and the monitoring system. */
const infrastructure =
  /^(alertmanager|apiserver|container|etcd|kube|kubelet|kubernetes|machine|node|otelcol|prometheus|system|windows)$/;

/** runtime matches the prefixes that client libraries and Prometheus add to every target. */
const runtime = /^(ALERTS|dotnet|go|jvm|net|nodejs|process|promhttp|python|scrape|target|up)$/;

/** categories are in display order. A prefix that is not known belongs to an application. */
const categories = ["Application", "Infrastructure", "Runtime and scrape"];

const categoryOf = (prefix: string) => (runtime.test(prefix) ? 2 : infrastructure.test(prefix) ? 1 : 0);

/**
 * groupByPrefix returns the metrics in display order, and the sections that divide them. Metrics that are alone
 * with their prefix share one section per category, because each would otherwise take a whole row.
 */
export function groupByPrefix(all: Metric[]): { metrics: Metric[]; sections: Section[] } {
  const byPrefix = new Map<string, Metric[]>();
  for (const metric of all) {
    const prefix = /^[_:.]*[^_:.]*/.exec(metric.name)![0];
    if (!byPrefix.has(prefix)) byPrefix.set(prefix, []);
    byPrefix.get(prefix)!.push(metric);
  }

  const groups = categories.flatMap((category, i) => {
    const members = [...byPrefix].filter(([prefix]) => categoryOf(prefix) === i);
    const shared = members.filter(([, metrics]) => metrics.length > 1);
    const single = members.flatMap(([, metrics]) => (metrics.length > 1 ? [] : metrics));
    const title = shared.length ? `Other ${category.toLowerCase()} metrics` : `${category} metrics`;
    if (single.length) shared.push([title, single]);
    return shared;
  });

  return {
    metrics: groups.flatMap(([, metrics]) => metrics),
    sections: groups.map(([title, metrics]) => ({ title, size: metrics.length })),
  };
}
