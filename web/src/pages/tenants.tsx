// The Tenants page. It shows the usage, growth, rejected writes and limits of each tenant.
import { ask } from "../api";
import { useAsk } from "../ask";
import { bytes, count, percent, short } from "../format";
import { Bar, Choice, Fault, Find, Missing, Text } from "../parts";
import { Table, type Column } from "../table";
import { about, ago } from "../time";
import { param, setParams, useURL } from "../url";
import { Tenant, type Use } from "./parts/tenant";

/** TenantList is the response of api/v1/tenants. */
interface List {
  total: { tenants: number; series: number; samples_per_second: number; refused_per_minute: number; size_bytes: number };
  found: number;
  tenants: Use[];
  since: number;
  missing?: { member: string; zone?: string; reason: string }[];
}

/** maxTenants is the number of tenants requested. The server filters and sorts before it applies this limit. */
const listed = 500;

/** sortParams maps column names to values of the sort parameter of api/v1/tenants. */
const orders: Record<string, string> = {
  tenant: "tenant", series: "series", "of its limit": "series_used", growth: "growth", "samples/s": "samples_per_second",
  "refused/min": "refused_per_minute", "query CPU": "query_cpu_seconds", bucket: "size_bytes", "last write": "last_write",
};

const columns: Column<Use>[] = [
  { name: "tenant", value: t => t.tenant, show: t => <b><Text most={48}>{t.tenant}</Text></b> },
  { name: "series", heading: "Active series", value: t => t.series, show: t => short(t.series), hint: "Series in memory, not counting replicas" },
  {
    name: "of its limit", heading: "Limit usage", hint: "Active series relative to limits.max_series", value: t => (t.max_series ? t.series / t.max_series : 0), wide: true,
    show: t => (t.max_series ? <Bar share={t.series / t.max_series}>{percent(t.series / t.max_series)}</Bar> : <span class="dim">No limit</span>),
  },
  { name: "growth", value: t => t.growth, show: t => <Growth of={t} />, hint: "Change in active series over the selected period, relative to at least 100 series" },
  { name: "samples/s", value: t => t.samples_per_second, show: t => short(t.samples_per_second), hint: "Ingestion rate in the last full minute", wide: true },
  {
    name: "refused/min", heading: "Rejected/min", value: t => t.refused_per_minute + t.limited_per_minute, show: t => <Refused of={t} />,
    hint: "Discarded samples, and requests rejected with HTTP 429",
  },
  {
    name: "query CPU", value: t => t.query_cpu_seconds, hint: "CPU time of queries in the last hour", wide: true,
    show: t => (t.queries ? <span title={count(t.queries, "query", "queries")}>{about(t.query_cpu_seconds)}</span> : <span class="dim">–</span>),
  },
  { name: "bucket", heading: "Storage", value: t => t.size_bytes, show: t => bytes(t.size_bytes), hint: "Total size of the blocks in object storage", wide: true },
  { name: "last write", value: t => t.last_write, show: t => (t.last_write ? ago(t.last_write) : <span class="dim">–</span>), wide: true },
];

function Growth({ of: { growth, series, series_before: before } }: { of: Use }) {
  if (!before && series) return <span class="growth much" title={`${short(series)} series`}>new</span>;
  if (Math.abs(growth) < 0.005) return <span class="dim">0 %</span>;
  const level = growth >= 0.9 ? "much" : growth >= 0.3 ? "some" : "";
  return <span class={`growth ${level}`} title={`${short(before)} → ${short(series)} series`}>{growth > 0 ? "+" : "−"}{percent(Math.abs(growth))}</span>;
}

function Refused({ of: { refused_per_minute: samples, limited_per_minute: requests, refusals } }: { of: Use }) {
  if (samples + requests === 0) return <span class="dim">0</span>;
  const why = (refusals ?? []).filter(r => r.per_minute > 0).map(r => r.reason).join(", ") || "Ingestion rate limit exceeded";
  return <span class="refused" title={why}>{samples > 0 && short(samples)}{samples > 0 && requests > 0 && " + "}{requests > 0 && `${short(requests)} × 429`}</span>;
}

export default function Tenants() {
  useURL();
  const text = param("find"), since = param("since") === "24h" ? "24h" : "1h", sort = param("sort") || "series", open = param("open");
  const order = sort.startsWith("-") ? "-" + orders[sort.slice(1)] : orders[sort];
  const { data, failure, again } = useAsk(
    signal => ask<List>("api/v1/tenants", { limit: listed, find: text, sort: order, since }, { signal }), [text, order, since], 30,
  );
  const known = data ? (Date.now() - data.since) / 1000 : 0, only = data?.total.tenants === 1 ? data.tenants[0]?.tenant : undefined;
  return (
    <>
      <div class="row headline">
        <h1>Tenants</h1>
        {data && (
          <span class="dim">
            {count(data.total.tenants, "tenant")} · {short(data.total.series)} series · {short(data.total.samples_per_second)} samples/s · {bytes(data.total.size_bytes)}
          </span>
        )}
      </div>
      <div class="row">
        <Find value={text} onInput={find => setParams({ find }, "replace")} placeholder="Search tenants" />
        <span class="grow" />
        <span>
          <span class="dim">Growth over </span>
          <Choice of={{ "1h": "1 hour", "24h": "24 hours" }} value={since} onChoose={v => setParams({ since: v === "1h" ? "" : v })} label="Growth period" />
        </span>
        {data && known < (since === "1h" ? 3600 : 86400) - 60 && <span class="dim">since the last restart, {about(known)} ago</span>}
      </div>
      <Fault failure={failure} again={again} />
      <Missing members={data?.missing} />
      {data && (
        <Table rows={data.tenants} columns={columns} id={t => t.tenant} sort="series" empty={text ? "No tenants match the search." : "No tenant has written samples yet."}
          onRow={t => setParams({ open: t.tenant === open ? "" : t.tenant })}
          open={t => (t.tenant === open || t.tenant === only ? <Tenant of={t} /> : undefined)} />
      )}
      {data && data.found > data.tenants.length && <p class="dim">Showing {listed} of {short(data.found)} tenants. Use the search to find the rest.</p>}
    </>
  );
}
