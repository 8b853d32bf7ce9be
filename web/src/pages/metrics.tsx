// The start page. It shows a graph for each metric of the tenant, so the user does not need to write a query.
import { useMemo, useState } from "preact/hooks";
import { useRequest } from "../request";
import { formatExact } from "../format";
import { whoami } from "../header";
import { ButtonGroup, ErrorMessage, SearchField } from "../components";
import type { Metric } from "../tile";
import { now, parseDuration } from "../time";
import { getParam, setParams, useURL } from "../url";
import { parseChangedRange, Changes } from "./parts/metrics/changes";
import { groupByPrefix } from "./parts/metrics/groups";
import { fetchMetricList, maxNames, type MetricList } from "./parts/metrics/list";
import { SelfMonitoring } from "./parts/metrics/selfmonitoring";
import { Tiles, defaultRange } from "./parts/metrics/tiles";
import { Welcome, TenantPrompt } from "./parts/metrics/welcome";
import { LabelFilters, filtersFromURL } from "./parts/metrics/filters";
import { readTimeSettings } from "./parts/query/state";

const ranges = ["5m", "15m", "1h", "6h", "1d", "7d", "30d", "1y"];
const orders = {
  prefix: "Group by prefix",
  name: "Sort by name",
  series: "Sort by series count",
  changed: "Most changed",
};

export default function Metrics() {
  useURL();
  const tenant = getParam("tenant");
  const { data: identity } = useRequest(whoami, []);
  // Wait for whoami, which reports whether a tenant must be selected first.
  if (!tenant && !identity) return null;
  return !tenant && identity!.tenant_required ? <TenantPrompt identity={identity!} /> : <MetricBrowser key={tenant} />;
}

/**
 * filterMetrics returns the metrics whose name or help text contains every word of text. If order is
 * "series", it sorts them by series count.
 */
function filterMetrics(metrics: Metric[], text: string, order: string): Metric[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const found = words.length
    ? metrics.filter(m => words.every(w => m.name.toLowerCase().includes(w) || m.help.toLowerCase().includes(w)))
    : metrics;
  return order === "series" ? found.toSorted((a, b) => (b.series ?? 0) - (a.series ?? 0)) : found;
}

function MetricBrowser() {
  const text = getParam("find");
  const labels = filtersFromURL();
  const fixedEnd = readTimeSettings().end;
  const requestedRange = getParam("g0.range_input") ? readTimeSettings().range : 0;
  const changedRange = parseChangedRange(getParam("changed"));
  const order = changedRange ? "changed" : getParam("order") || "prefix";
  const [limit, setLimit] = useState(maxNames);
  const [searchOnServer, setSearchOnServer] = useState(false);
  const find = searchOnServer ? text.split(/\s+/).reduce((a, b) => (b.length > a.length ? b : a), "") : "";

  const list = useRequest(
    async signal => {
      const end = changedRange?.[1] ?? fixedEnd ?? now();
      const start = changedRange ? changedRange[0] * 4 - end * 3 : end - Math.max(requestedRange, 3600);
      if (find) await new Promise(r => setTimeout(r, 150)); // Debounce typing.
      signal.throwIfAborted();
      const result = await fetchMetricList(
        { start, end, filters: labels, find, limit, largest: order === "series" },
        { signal },
      );
      setSearchOnServer(was => was || result.truncated);
      return result;
    },
    [JSON.stringify(labels), fixedEnd, requestedRange, find, limit, order === "series", getParam("changed")],
    pollInterval,
  );

  const { metrics, sections } = useMemo(() => {
    const found = filterMetrics(list.data?.metrics ?? [], text, order);
    return order === "prefix" ? groupByPrefix(found) : { metrics: found, sections: undefined };
  }, [list.data, text, order]);
  if (list.data?.tenantEmpty) {
    return (
      <>
        <Welcome />
        <SelfMonitoring />
      </>
    );
  }

  const range = requestedRange || defaultRange(list.data);
  const sort = (order: string) => {
    const end = Math.floor(fixedEnd ?? now());
    const lastQuarter = order === "changed" ? `${end - Math.ceil(range / 4)}-${end}` : "";
    setParams({ order: order === "series" || order === "name" ? order : "", changed: lastQuarter });
  };

  return (
    <>
      <div class="row tools">
        <SearchField
          value={text}
          onInput={t => setParams({ find: t }, "replace")}
          placeholder="Search metric names and help text"
        />
        <LabelFilters filters={labels} />
        <span class="grow" />
        {!changedRange && (
          <ButtonGroup
            choices={ranges}
            value={ranges.find(r => parseDuration(r) === range) ?? ""}
            onSelect={r => setParams({ "g0.range_input": r })}
            label="Time range"
          />
        )}
      </div>
      <ErrorMessage failure={list.failure} />
      {list.data && (
        <p class="dim found">
          {summarize(list.data, metrics.length, text)}
          {metrics.length > 1 && (
            <select value={order} aria-label="Order" onChange={e => sort(e.currentTarget.value)}>
              {Object.entries(orders).map(([value, name]) => (
                <option key={value} value={value}>
                  {name}
                </option>
              ))}
            </select>
          )}
        </p>
      )}
      {list.data &&
        (changedRange ? (
          <Changes metrics={metrics} range={changedRange} filters={labels} />
        ) : (
          <Tiles metrics={metrics} sections={sections} range={range} end={fixedEnd} labels={labels} />
        ))}
      {list.data?.truncated && (
        <button class="more" onClick={() => setLimit(limit * 4)}>
          Show more
        </button>
      )}
    </>
  );
}

/**
 * pollInterval returns the seconds between reloads of the metric list. It is short for an empty or new
 * tenant. A truncated list is not reloaded.
 */
const pollInterval = ({ tenantEmpty, truncated, since }: MetricList) =>
  tenantEmpty ? 2 : truncated ? 0 : since > now() - 300 ? 5 : 30;

function summarize({ truncated, totalNames }: MetricList, shown: number, text: string): string {
  if (!shown) return text ? "No metrics match the search." : "No samples in this time range. Try a longer range.";
  const all = totalNames ? `all ${formatExact(totalNames)}` : "all";
  return truncated
    ? `Showing ${formatExact(shown)} metrics. Use the search to cover ${all} metric names.`
    : `${formatExact(shown)} ${shown === 1 ? "metric" : "metrics"}`;
}
