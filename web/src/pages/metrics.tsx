// The start page. It shows a graph for each metric of the tenant, so the user does not need to write a query.
import { useMemo, useState } from "preact/hooks";
import { useAsk } from "../ask";
import { exact } from "../format";
import { whoami } from "../header";
import { Choice, Fault, Find } from "../parts";
import type { Metric } from "../tile";
import { now, seconds } from "../time";
import { param, setParams, useURL } from "../url";
import { changed, Changes } from "./parts/metrics/changes";
import { groupByPrefix } from "./parts/metrics/groups";
import { known, many, type Known } from "./parts/metrics/known";
import { Own } from "./parts/metrics/own";
import { Tiles, usual } from "./parts/metrics/tiles";
import { Welcome, Whose } from "./parts/metrics/welcome";
import { Where, where } from "./parts/metrics/where";
import { times } from "./parts/query/state";

const ranges = ["5m", "15m", "1h", "6h", "1d", "7d"];
const orders = { prefix: "Group by prefix", name: "Sort by name", series: "Sort by series count", changed: "Most changed" };

export default function Metrics() {
  useURL();
  const tenant = param("tenant");
  const { data: who } = useAsk(whoami, []);
  // Wait for whoami, which reports whether a tenant must be selected first.
  if (!tenant && !who) return null;
  return !tenant && who!.tenant_required ? <Whose who={who!} /> : <Browse key={tenant} />;
}

/**
 * filterMetrics returns the metrics whose name or help text contains every word of text. If order is
 * "series", it sorts them by series count.
 */
function chosen(metrics: Metric[], text: string, order: string): Metric[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const found = words.length
    ? metrics.filter(m => words.every(w => m.name.toLowerCase().includes(w) || m.help.toLowerCase().includes(w)))
    : metrics;
  return order === "series" ? found.toSorted((a, b) => (b.series ?? 0) - (a.series ?? 0)) : found;
}

function Browse() {
  const text = param("find");
  const labels = where();
  const fixed = times().end;
  const asked = param("g0.range_input") ? times().range : 0;
  const different = changed(param("changed"));
  const order = different ? "changed" : param("order") || "prefix";
  const [most, setMost] = useState(many);
  const [large, setLarge] = useState(false);
  const find = large ? text.split(/\s+/).reduce((a, b) => (b.length > a.length ? b : a), "") : "";
  const all = useAsk(
    async signal => {
      const end = different?.[1] ?? fixed ?? now();
      const start = different ? different[0] * 4 - end * 3 : end - Math.max(asked, 3600);
      if (find) await new Promise(r => setTimeout(r, 150)); // Debounce typing.
      signal.throwIfAborted();
      const answer = await known({ start, end, where: labels, find, most, largest: order === "series" }, { signal });
      setLarge(was => was || answer.more);
      return answer;
    },
    [JSON.stringify(labels), fixed, asked, find, most, order === "series", param("changed")],
    often,
  );
  const { metrics, sections } = useMemo(() => {
    const found = chosen(all.data?.metrics ?? [], text, order);
    return order === "prefix" ? groupByPrefix(found) : { metrics: found, sections: undefined };
  }, [all.data, text, order]);
  if (all.data?.nothing) {
    return (
      <>
        <Welcome />
        <Own />
      </>
    );
  }
  const range = asked || usual(all.data);
  const sort = (order: string) => {
    const end = Math.floor(fixed ?? now());
    const last = order === "changed" ? `${end - Math.ceil(range / 4)}-${end}` : "";
    setParams({ order: order === "series" || order === "name" ? order : "", changed: last });
  };
  return (
    <>
      <div class="row tools">
        <Find value={text} onInput={t => setParams({ find: t }, "replace")} placeholder="Search metric names and help text" />
        <Where of={labels} />
        <span class="grow" />
        {!different && (
          <Choice
            of={ranges}
            value={ranges.find(r => seconds(r) === range) ?? ""}
            onChoose={r => setParams({ "g0.range_input": r })}
            label="Time range"
          />
        )}
      </div>
      <Fault failure={all.failure} />
      {all.data && (
        <p class="dim found">
          {told(all.data, metrics.length, text)}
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
      {all.data &&
        (different ? (
          <Changes metrics={metrics} range={different} where={labels} />
        ) : (
          <Tiles metrics={metrics} sections={sections} range={range} end={fixed} labels={labels} />
        ))}
      {all.data?.more && (
        <button class="more" onClick={() => setMost(most * 4)}>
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
const often = ({ nothing, more, since }: Known) => (nothing ? 2 : more ? 0 : since > now() - 300 ? 5 : 30);

function told({ more, names }: Known, shown: number, text: string): string {
  if (!shown)
    return text ? "No metrics match the search." : "No samples in this time range. Try a longer range.";
  return more
    ? `Showing ${exact(shown)} metrics. Use the search to cover all ${exact(names)} metric names.`
    : `${exact(shown)} ${shown === 1 ? "metric" : "metrics"}`;
}
