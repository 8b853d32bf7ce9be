// Loading of a tenant's metric names, metadata and series counts. No samples are read.
import { prometheus, say, type Ask } from "../../../api";
import { matcher } from "../../../format";
import { metricsOf, type Described, type Metric } from "../../../tile";

/** maxNames is the number of metric names loaded at first. If the tenant has more, searching happens on the server. */
export const many = 5000;

export interface Known {
  metrics: Metric[];
  /** truncated is true if more names matched than were requested. */
  more: boolean;
  /** totalNames is the number of metric names in the tenant's active series. */
  names: number;
  /** tenantEmpty is true if the tenant has no samples in any time range. */
  nothing: boolean;
  /** since is the timestamp in seconds of the oldest sample in the head, or 0 if the head is empty. */
  since: number;
}

export interface Wanted {
  start: number;
  end: number;
  where: Record<string, string>;
  /** find is the text for a server-side search of names. It is empty if the browser filters the names. */
  find: string;
  most: number;
  /** largest selects the metrics with the most series if the list is truncated. */
  largest: boolean;
}

/** searchNames searches metric names on the server. It requests one name more than the limit to detect truncation. */
async function search({ find, most, ...rest }: Wanted, how: Ask): Promise<string[]> {
  const lines = await say(
    "prometheus/api/v1/search/metric_names",
    [...range(rest), ["search[]", find], ["fuzz_alg", "jarowinkler"], ["case_sensitive", "false"], ["limit", String(most + 1)]],
    how,
  );
  const found: string[] = [];
  for (const line of lines.trim().split("\n")) {
    const said = JSON.parse(line) as { results?: { name: string }[]; error?: string };
    if (said.error) throw new Error(said.error);
    for (const { name } of said.results ?? []) found.push(name);
  }
  return found;
}

const range = ({ start, end, where }: Pick<Wanted, "start" | "end" | "where">): [string, string][] => {
  const matchers = Object.entries(where).map(([label, value]) => matcher(label, value));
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

/** maxStatusLimit is the highest limit that status/tsdb accepts. */
const longest = 10_000;

/** fetchMetricList loads the names, types and series counts of a tenant's metrics. */
export async function known(wanted: Wanted, how: Ask): Promise<Known> {
  const get = { ...how, method: "GET" as const };
  const [found, { data: status }, { data: described }] = await Promise.all([
    wanted.find
      ? search(wanted, how)
      : prometheus<string[]>("label/__name__/values", [...range(wanted), ["limit", String(wanted.most + 1)]], get).then(
          a => a.data,
        ),
    prometheus<Status>("status/tsdb", { limit: longest }, get),
    // For metrics beyond this limit, the type is inferred from the name.
    prometheus<Described>("metadata", { limit: many }, get),
  ]);
  const any =
    Object.keys(wanted.where).length ||
    wanted.find ||
    found.length ||
    (await prometheus<string[]>("label/__name__/values", { limit: 1 }, get)).data.length;
  const more = found.length > wanted.most;
  const sizes = new Map(status.seriesCountByMetricName.map(s => [s.name, s.value]));
  const names = more && wanted.largest && !wanted.find ? [...sizes.keys()] : found.slice(0, wanted.most);
  // If the list of series counts is truncated, its last entry is an upper bound for all other metrics.
  const rest = sizes.size < longest ? undefined : status.seriesCountByMetricName.at(-1)?.value;
  return {
    metrics: metricsOf(names, described, name => sizes.get(name) ?? rest),
    more,
    nothing: !any,
    names: status.labelValueCountByLabelName.find(l => l.name === "__name__")?.value ?? found.length,
    since: status.headStats.numSeries ? status.headStats.minTime / 1000 : 0,
  };
}
