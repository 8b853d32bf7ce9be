// The Tenants page. It shows the usage, growth, rejected writes and limits of each tenant.
import { fetchJSON } from "../api";
import { useRequest } from "../request";
import { formatBytes, formatCount, formatPercent, formatCompact } from "../format";
import { UsageBar, ButtonGroup, ErrorMessage, LazyView, SearchField, PartialResultWarning, Text } from "../components";
import { usePermission } from "../header";
import { Table, type Column } from "../table";
import { formatRoughDuration, formatAgo } from "../time";
import { getParam, setParams, useURL } from "../url";
import { TenantDetails, type TenantUsage } from "./parts/tenant";

/** TenantList is the response of api/v1/tenants. */
interface TenantList {
  total: {
    tenants: number;
    series: number;
    samples_per_second: number;
    discarded_per_minute: number;
    size_bytes: number;
  };
  found: number;
  tenants: TenantUsage[];
  since: number;
  missing?: { member: string; zone?: string; reason: string }[];
}

/** maxTenants is the number of tenants requested. The server filters and sorts before it applies this limit. */
const maxTenants = 500;

/** sortParams maps column names to values of the sort parameter of api/v1/tenants. */
const sortParams: Record<string, string> = {
  tenant: "tenant",
  "active series": "active_series",
  series: "series",
  "of its limit": "series_used",
  growth: "growth",
  "samples/s": "samples_per_second",
  "discarded/min": "discarded_per_minute",
  "query CPU": "query_cpu_seconds",
  bucket: "size_bytes",
  "last write": "last_write",
};

const columns: Column<TenantUsage>[] = [
  {
    name: "tenant",
    value: t => t.tenant,
    render: t => (
      <b>
        <Text maxLength={48}>{t.tenant}</Text>
        {t.deleting && <span class="warn"> (deleting)</span>}
      </b>
    ),
  },
  {
    name: "active series",
    value: t => t.active_series,
    render: t => formatCompact(t.active_series),
    tooltip: "Series with a sample in the last 20 minutes, and no stale marker after it",
    wideOnly: true,
  },
  {
    name: "series",
    heading: "In memory",
    value: t => t.series,
    render: t => formatCompact(t.series),
    tooltip: "Series in memory, not counting replicas",
  },
  {
    name: "of its limit",
    heading: "Limit usage",
    tooltip: "Active series relative to limits.max_global_series_per_user",
    value: t => (t.max_series ? t.active_series / t.max_series : 0),
    wideOnly: true,
    render: t =>
      t.max_series ? (
        <UsageBar fraction={t.active_series / t.max_series}>
          {formatPercent(t.active_series / t.max_series)}
        </UsageBar>
      ) : (
        <span class="dim">No limit</span>
      ),
  },
  {
    name: "growth",
    value: t => t.growth,
    render: t => <Growth usage={t} />,
    tooltip: "Change in the series in memory over the selected period. A starting value below 100 counts as 100.",
  },
  {
    name: "samples/s",
    value: t => t.samples_per_second,
    render: t => formatCompact(t.samples_per_second),
    tooltip: "Ingestion rate in the last full minute",
    wideOnly: true,
  },
  {
    name: "discarded/min",
    heading: "Rejected/min",
    value: t => t.discarded_per_minute + t.limited_per_minute,
    render: t => <Rejected usage={t} />,
    tooltip: "Discarded samples, and requests rejected with HTTP 429",
  },
  {
    name: "query CPU",
    value: t => t.query_cpu_seconds,
    tooltip: "CPU time of queries in the last hour",
    wideOnly: true,
    render: t =>
      t.queries ? (
        <span title={formatCount(t.queries, "query", "queries")}>{formatRoughDuration(t.query_cpu_seconds)}</span>
      ) : (
        <span class="dim">–</span>
      ),
  },
  {
    name: "bucket",
    heading: "Storage",
    value: t => t.size_bytes,
    render: t => formatBytes(t.size_bytes),
    tooltip: "Total size of the blocks in object storage",
    wideOnly: true,
  },
  {
    name: "last write",
    value: t => t.last_write,
    render: t => (t.last_write ? formatAgo(t.last_write) : <span class="dim">–</span>),
    wideOnly: true,
  },
];

function Growth({ usage: { growth, series, series_before: before } }: { usage: TenantUsage }) {
  if (!before && series) {
    return (
      <span class="growth much" title={`${formatCompact(series)} series`}>
        new
      </span>
    );
  }

  if (Math.abs(growth) < 0.005) return <span class="dim">0 %</span>;
  const level = growth >= 0.9 ? "much" : growth >= 0.3 ? "some" : "";
  return (
    <span class={`growth ${level}`} title={`${formatCompact(before)} → ${formatCompact(series)} series`}>
      {growth > 0 ? "+" : "−"}
      {formatPercent(Math.abs(growth))}
    </span>
  );
}

function Rejected({
  usage: { discarded_per_minute: samples, limited_per_minute: requests, rejections },
}: {
  usage: TenantUsage;
}) {
  if (samples + requests === 0) return <span class="dim">0</span>;
  const reasons =
    (rejections ?? [])
      .filter(r => r.per_minute > 0)
      .map(r => r.reason)
      .join(", ") || "Ingestion rate limit exceeded";
  return (
    <span class="rejected" title={reasons}>
      {samples > 0 && formatCompact(samples)}
      {samples > 0 && requests > 0 && " + "}
      {requests > 0 && `${formatCompact(requests)} × 429`}
    </span>
  );
}

function ViewSelector() {
  const operates = usePermission("operate");
  return (
    <>
      <span class="grow" />
      <ButtonGroup<string>
        choices={{ "": "Usage", health: "Data health", ...(operates && { tokens: "Tokens" }) }}
        value={getParam("view")}
        onSelect={view => setParams({ view })}
        label="View"
      />
    </>
  );
}

export default function Tenants() {
  useURL();
  const view = getParam("view");
  if (view !== "health" && view !== "tokens") return <Usage />;
  const tenant = getParam("tenant");
  return (
    <>
      <div class="row headline">
        <h1>Tenants</h1>
        <ViewSelector />
      </div>
      <LazyView key={view + tenant} bundle={view === "health" ? "datahealth" : view} props={{ tenant }} />
    </>
  );
}

function Usage() {
  useURL();
  const text = getParam("find");
  const since = getParam("since") === "24h" ? "24h" : "1h";
  const sort = getParam("sort") || "series";
  const open = getParam("open");
  const order = sort.startsWith("-") ? "-" + sortParams[sort.slice(1)] : sortParams[sort];
  const { data, failure, reload } = useRequest(
    signal =>
      fetchJSON<TenantList>("api/v1/tenants", { limit: maxTenants, find: text, sort: order, since }, { signal }),
    [text, order, since],
    30,
  );

  const growthSeconds = data ? (Date.now() - data.since) / 1000 : 0;
  const onlyTenant = data?.total.tenants === 1 ? data.tenants[0]?.tenant : undefined;
  return (
    <>
      <div class="row headline">
        <h1>Tenants</h1>
        {data && (
          <span class="dim">
            {formatCount(data.total.tenants, "tenant")} · {formatCompact(data.total.series)} series ·{" "}
            {formatCompact(data.total.samples_per_second)} samples/s · {formatBytes(data.total.size_bytes)}
          </span>
        )}
        <ViewSelector />
      </div>
      <div class="row">
        <SearchField value={text} onInput={find => setParams({ find }, "replace")} placeholder="Search tenants" />
        <span class="grow" />
        <span>
          <span class="dim">Growth over </span>
          <ButtonGroup
            choices={{ "1h": "1 hour", "24h": "24 hours" }}
            value={since}
            onSelect={v => setParams({ since: v === "1h" ? "" : v })}
            label="Growth period"
          />
        </span>
        {data && growthSeconds < (since === "1h" ? 3600 : 86400) - 60 && (
          <span class="dim">since the last restart, {formatRoughDuration(growthSeconds)} ago</span>
        )}
      </div>
      <ErrorMessage failure={failure} onRetry={reload} />
      <PartialResultWarning members={data?.missing} />
      {data && (
        <Table
          rows={data.tenants}
          columns={columns}
          id={t => t.tenant}
          sort="series"
          empty={
            data.missing?.length
              ? "The instances that responded report no tenants."
              : text
                ? "No tenants match the search."
                : "No tenant has written samples yet."
          }
          onRowClick={t => setParams({ open: t.tenant === open ? "" : t.tenant })}
          renderDetails={t => (t.tenant === open || t.tenant === onlyTenant ? <TenantDetails usage={t} /> : undefined)}
        />
      )}
      {data && data.found > data.tenants.length && (
        <p class="dim">
          Showing {maxTenants} of {formatCompact(data.found)} tenants. Use the search to find the rest.
        </p>
      )}
    </>
  );
}
