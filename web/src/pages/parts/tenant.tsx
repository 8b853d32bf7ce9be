// The details of a tenant: limits and their usage, top metrics and labels by cardinality, and rejected writes.
import type { ComponentChildren } from "preact";
import { fetchJSON, fetchPrometheus } from "../../api";
import { useRequest } from "../../request";
import { formatBytes, formatCount, formatExact, formatSelector, formatCompact } from "../../format";
import { PropertyList, ErrorMessage, Text } from "../../components";
import { HAPairs } from "./hapairs";
import { LimitsTable, type Limits } from "./limits";
import { formatAgo } from "../../time";
import { pageURL } from "../../url";

/** TenantUsage is one tenant in the response of api/v1/tenants. */
export interface TenantUsage {
  tenant: string;
  active_series: number;
  series: number;
  series_before: number;
  max_series: number;
  growth: number;
  samples_per_second: number;
  ingestion_rate: number;
  discarded_per_minute: number;
  limited_per_minute: number;
  rejections?: { reason: string; per_minute: number; last: number; example: string }[];
  queries: number;
  query_cpu_seconds: number;
  blocks: number;
  size_bytes: number;
  last_write: number;
  deleting?: boolean;
  memory?: MemoryAccount;
}

/** MemoryAccount is the memory of a tenant in the process where it is closest to its limit. */
interface MemoryAccount {
  instance?: string;
  bytes: number;
  limit_bytes: number;
  uses?: Record<string, number>;
}

interface Count {
  name: string;
  value: number;
}

interface Status {
  seriesCountByMetricName: Count[];
  labelValueCountByLabelName: Count[];
}

/** Deletion holds the displayed fields of a series deletion from admin/tsdb/deletions. */
interface Deletion {
  id: number;
  match: string[];
  pending_blocks: number;
}

function TopList({
  title,
  counts,
  total,
  render,
}: {
  title: string;
  counts: Count[] | undefined;
  total: number;
  render: (c: Count) => ComponentChildren;
}) {
  const scale = total || Math.max(1, ...(counts ?? []).map(c => c.value));
  return (
    <section>
      <h2>{title}</h2>
      {counts?.map(c => (
        <div key={c.name} class="largest" style={{ "--part": String(Math.min(1, c.value / scale)) }}>
          {render(c)}
          <span title={formatExact(c.value)}>{formatCompact(c.value)}</span>
        </div>
      ))}
      {counts?.length === 0 && <p class="dim">No active series.</p>}
    </section>
  );
}

/** TenantDetails is the expanded view below a tenant's table row. */
export function TenantDetails({ usage: t }: { usage: TenantUsage }) {
  const options = { tenant: t.tenant };
  const limits = useRequest(signal => fetchJSON<Limits>("api/v1/user_limits", {}, { ...options, signal }), [t.tenant]);
  const status = useRequest(
    signal => fetchPrometheus<Status>("status/tsdb", { limit: 10 }, { ...options, signal, method: "GET" }),
    [t.tenant],
  );
  const deletions = useRequest(
    signal => fetchPrometheus<Deletion[]>("admin/tsdb/deletions", {}, { ...options, signal, method: "GET" }),
    [t.tenant],
  );
  const head = status.data?.data;
  const deleted = deletions.data?.data ?? [];
  const running = deleted.filter(d => d.pending_blocks > 0);
  const query = (expr: string, range = "1h") =>
    pageURL("graph", { tenant: t.tenant, "g0.expr": expr, "g0.range_input": range });

  return (
    <div class="columns">
      <section>
        <h2>Limits</h2>
        <LimitsTable usage={t} limits={limits.data} deletions={deletions.data?.data.length} />
        <PropertyList
          items={{
            "Pending deletions":
              running.length > 0 &&
              running.map(d => (
                <div key={d.id}>
                  <code>
                    <Text maxLength={60}>{d.match.join(" ")}</Text>
                  </code>{" "}
                  in {formatCount(d.pending_blocks, "block")}
                </div>
              )),
            "Object storage": `${formatCount(t.blocks, "block")}, ${formatBytes(t.size_bytes)}`,
          }}
        />
        <p>
          <a href={pageURL("tenants", { tenant: t.tenant, view: "health" })}>Data health</a> ·{" "}
          <a href={pageURL("", { tenant: t.tenant })}>Metrics</a> ·{" "}
          <a href={pageURL("storage", { tenant: t.tenant })}>Blocks</a>
          {" · "}
          <a href={pageURL("activity", { tenant: t.tenant })}>Queries</a>
          {" · "}
          <a href={pageURL("cardinality", { tenant: t.tenant })}>Cardinality</a>
        </p>
      </section>
      <TopList
        title="Top metrics by series count"
        counts={head?.seriesCountByMetricName}
        total={t.series}
        render={c => (
          <a href={query(`count(${formatSelector(c.name)})`)}>
            <Text maxLength={200}>{c.name}</Text>
          </a>
        )}
      />
      <TopList
        title="Top labels by value count"
        counts={head?.labelValueCountByLabelName}
        total={0}
        render={c => (
          <a
            href={query(
              `topk(20, count by (${/^\w+$/.test(c.name) ? c.name : JSON.stringify(c.name)}) ({__name__!=""}))`,
            )}
          >
            <Text maxLength={200}>{c.name}</Text>
          </a>
        )}
      />
      <HAPairs tenant={t.tenant} />
      <Rejections usage={t} />
      <ErrorMessage failure={limits.failure ?? status.failure ?? deletions.failure} />
    </div>
  );
}

function Rejections({ usage: t }: { usage: TenantUsage }) {
  if (!t.rejections?.length && !t.limited_per_minute) return null;
  return (
    <section class="across">
      <h2>Rejected writes</h2>
      {t.limited_per_minute > 0 && (
        <p>
          {formatCompact(t.limited_per_minute)} requests per minute are rejected with HTTP 429, because the tenant
          exceeds <code>limits.ingestion_rate</code> ({formatCompact(t.ingestion_rate)} samples/s). Clients may retry or
          drop them.
        </p>
      )}
      {t.rejections?.map(r => (
        <div key={r.reason} class="rejection">
          <b>{r.reason}</b>{" "}
          {r.per_minute > 0 ? (
            `${formatCompact(r.per_minute)} samples per minute`
          ) : (
            <span class="dim">last seen {formatAgo(r.last)}</span>
          )}
          <br />
          <code>
            <Text>{r.example}</Text>
          </code>
        </div>
      ))}
    </section>
  );
}
