// Loading of a tenant's metric names, metadata and series counts. No samples are read.
import { fetchPrometheus, fetchText, type RequestOptions } from "../../../api";
import { formatMatcher } from "../../../format";
import { readsWholeTenant, whoami } from "../../../header";
import { metricsOf, type Metadata, type Metric } from "../../../tile";

/** maxNames is the number of metric names loaded at first. If the tenant has more, searching happens on the server. */
export const maxNames = 5000;

export interface MetricList {
  metrics: Metric[];
  /** truncated is true if more names matched than were requested. */
  truncated: boolean;
  /** totalNames is the number of metric names in the tenant's active series, or 0 if it is unknown. */
  totalNames: number;
  /** tenantEmpty is true if the tenant has no samples in any time range. */
  tenantEmpty: boolean;
  /** since is the timestamp in seconds of the oldest sample in the head, or 0 if the head is empty. */
  since: number;
}

export interface MetricListRequest {
  start: number;
  end: number;
  filters: Record<string, string>;
  /** find is the text for a server-side search of names. It is empty if the browser filters the names. */
  find: string;
  limit: number;
  /** largest selects the metrics with the most series if the list is truncated. */
  largest: boolean;
}

/** searchNames searches metric names on the server. It requests one name more than the limit to detect truncation. */
async function searchNames({ find, limit, ...rest }: MetricListRequest, options: RequestOptions): Promise<string[]> {
  const lines = await fetchText(
    "prometheus/api/v1/search/metric_names",
    [
      ...rangeParams(rest),
      ["search[]", find],
      ["fuzz_alg", "jarowinkler"],
      ["case_sensitive", "false"],
      ["limit", String(limit + 1)],
    ],
    options,
  );

  const found: string[] = [];
  for (const line of lines.trim().split("\n")) {
    const batch = JSON.parse(line) as { results?: { name: string }[]; error?: string };
    if (batch.error) throw new Error(batch.error);
    for (const { name } of batch.results ?? []) found.push(name);
  }
  return found;
}

const rangeParams = ({
  start,
  end,
  filters,
}: Pick<MetricListRequest, "start" | "end" | "filters">): [string, string][] => {
  const matchers = Object.entries(filters).map(([label, value]) => formatMatcher(label, value));
  return [
    ["start", String(start)],
    ["end", String(end)],
    ...(matchers.length ? [["match[]", `{${matchers}}`] as [string, string]] : []),
  ];
};

interface Status {
  headStats: { numSeries: number; minTime: number };
  seriesCountByMetricName: { name: string; value: number }[];
  labelValueCountByLabelName: { name: string; value: number }[];
}

/** noStatus replaces the statistics if they are not available for the selected tenants or the credential. */
const noStatus: Status = {
  headStats: { numSeries: 0, minTime: 0 },
  seriesCountByMetricName: [],
  labelValueCountByLabelName: [],
};

/** maxStatusLimit is the highest limit that status/tsdb accepts. */
const maxStatusLimit = 10_000;

/** fetchMetricList loads the names, types and series counts of a tenant's metrics. */
export async function fetchMetricList(request: MetricListRequest, options: RequestOptions): Promise<MetricList> {
  const get = { ...options, method: "GET" as const };
  const hasStatus = await readsWholeTenant(options.tenant);
  const hasMetadata = !(await whoami()).only;
  const [found, { data: status }, { data: metadata }] = await Promise.all([
    request.find
      ? searchNames(request, options)
      : fetchPrometheus<string[]>(
          "label/__name__/values",
          [...rangeParams(request), ["limit", String(request.limit + 1)]],
          get,
        ).then(a => a.data),
    hasStatus ? fetchPrometheus<Status>("status/tsdb", { limit: maxStatusLimit }, get) : { data: noStatus },
    // For metrics beyond this limit, the type is inferred from the name.
    hasMetadata ? fetchPrometheus<Metadata>("metadata", { limit: maxNames }, get) : { data: {} },
  ]);

  const hasMetrics =
    Object.keys(request.filters).length ||
    request.find ||
    found.length ||
    (await fetchPrometheus<string[]>("label/__name__/values", { limit: 1 }, get)).data.length;

  const truncated = found.length > request.limit;
  const seriesCounts = new Map(status.seriesCountByMetricName.map(s => [s.name, s.value]));
  const largestOnly = truncated && request.largest && !request.find && hasStatus;
  const names = largestOnly ? [...seriesCounts.keys()] : found.slice(0, request.limit);
  // If the list of series counts is truncated, its last entry is an upper bound for all other metrics.
  const seriesUpperBound =
    seriesCounts.size < maxStatusLimit ? undefined : status.seriesCountByMetricName.at(-1)?.value;

  return {
    metrics: metricsOf(names, metadata, name => seriesCounts.get(name) ?? seriesUpperBound),
    truncated,
    tenantEmpty: !hasMetrics,
    totalNames: status.labelValueCountByLabelName.find(l => l.name === "__name__")?.value ?? 0,
    since: status.headStats.numSeries ? status.headStats.minTime / 1000 : 0,
  };
}
