// The details of a tenant: limits and their usage, top metrics and labels by cardinality, and rejected writes.
import type { ComponentChildren } from "preact";
import { ask, prometheus } from "../../api";
import { useAsk } from "../../ask";
import { bytes, count, exact, percent, selector, short } from "../../format";
import { Bar, Facts, Fault, Text } from "../../parts";
import { ago, duration } from "../../time";
import { link } from "../../url";

/** TenantUsage is one tenant in the response of api/v1/tenants. */
export interface Use {
  tenant: string;
  series: number;
  series_before: number;
  max_series: number;
  growth: number;
  samples_per_second: number;
  ingestion_rate: number;
  refused_per_minute: number;
  limited_per_minute: number;
  refusals?: { reason: string; per_minute: number; last: number; example: string }[];
  queries: number;
  query_cpu_seconds: number;
  blocks: number;
  size_bytes: number;
  last_write: number;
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

type Limits = Record<string, number>;

/** SettingName shows the name under which a limit is set in the limits section or in the overrides file. */
function SettingName({ name }: { name: string }) {
return <code class="setting" title={`Setting: limits.${name}`}>{name}</code>;
}

/** Limit shows the value of a limit and the name of its setting. It renders nothing until the value has loaded. */
function Limit({ label, setting, value }: { label: string; setting: string; value: string | number | undefined }) {
if (value === undefined) return null;
return <><dt>{label} <SettingName name={setting} /></dt><dd>{value}</dd></>;
}

/** LimitUsage shows the current usage of a limit and the name of its setting. */
function Used({ of, setting, use, limit, unit }: { of: string; setting: string; use: number; limit: number; unit: string }) {
  return (
    <div class="used">
      <span class="dim">{of} <SettingName name={setting} /></span>
      <div>
        {limit > 0 ? <Bar share={use / limit}>{percent(use / limit)}</Bar> : <span class="dim">No limit</span>}
        <span>{short(use)}{limit > 0 && ` of ${short(limit)}`}{unit}</span>
      </div>
    </div>
  );
}

function Largest({ title, of, whole, show }: { title: string; of: Count[] | undefined; whole: number; show: (c: Count) => ComponentChildren }) {
  const most = whole || Math.max(1, ...(of ?? []).map(c => c.value));
  return (
    <section>
      <h2>{title}</h2>
      {of?.map(c => (
        <div key={c.name} class="largest" style={{ "--part": String(Math.min(1, c.value / most)) }}>
          {show(c)}<span title={exact(c.value)}>{short(c.value)}</span>
        </div>
      ))}
      {of?.length === 0 && <p class="dim">No active series.</p>}
    </section>
  );
}

/** TenantDetails is the expanded view below a tenant's table row. */
export function Tenant({ of: t }: { of: Use }) {
  const how = { tenant: t.tenant };
  const limits = useAsk(signal => ask<Limits>("api/v1/user_limits", {}, { ...how, signal }), [t.tenant]);
  const status = useAsk(signal => prometheus<Status>("status/tsdb", { limit: 10 }, { ...how, signal, method: "GET" }), [t.tenant]);
  const deletions = useAsk(signal => prometheus<Deletion[]>("admin/tsdb/deletions", {}, { ...how, signal, method: "GET" }), [t.tenant]);
  const l = limits.data ?? {}, head = status.data?.data, deleted = deletions.data?.data ?? [];
  const running = deleted.filter(d => d.pending_blocks > 0);
  const query = (expr: string, range = "1h") => link("graph", { tenant: t.tenant, "g0.expr": expr, "g0.range_input": range });
  return (
    <div class="columns">
      <section>
        <h2>Limits</h2>
        <Used of="Active series" setting="max_series" use={t.series} limit={t.max_series} unit="" />
        <Used of="Ingestion rate" setting="ingestion_rate" use={t.samples_per_second} limit={t.ingestion_rate} unit="/s" />
        <Used of="Series deletions" setting="max_deletions" use={deleted.length} limit={l.max_deletions ?? 0} unit="" />
<dl class="facts limits">
<Limit label="Retention" setting="retention_period" value={l.compactor_blocks_retention_period_seconds ? duration(l.compactor_blocks_retention_period_seconds) : "forever"} />
<Limit label="Series per query" setting="max_fetched_series_per_query" value={l.max_fetched_series_per_query && short(l.max_fetched_series_per_query)} />
<Limit label="Chunk bytes per query" setting="max_fetched_chunk_bytes_per_query" value={l.max_fetched_chunk_bytes_per_query && bytes(l.max_fetched_chunk_bytes_per_query)} />
<Limit label="Labels per series" setting="max_label_names" value={l.max_label_names} />
<Limit label="Out-of-order window" setting="out_of_order_window" value={l.out_of_order_window_seconds && duration(l.out_of_order_window_seconds)} />
</dl>
<Facts of={{
          "Pending deletions": running.length > 0 && running.map(d => (
            <div key={d.id}><code><Text most={60}>{d.match.join(" ")}</Text></code> in {count(d.pending_blocks, "block")}</div>
          )),
          "Object storage": `${count(t.blocks, "block")}, ${bytes(t.size_bytes)}`,
        }} />
        <p>
          <a href={link("", { tenant: t.tenant })}>Metrics</a> · <a href={link("storage", { tenant: t.tenant })}>Blocks</a>
          {" · "}<a href={link("activity", { tenant: t.tenant })}>Queries</a>
          {" · "}<a href={query('topk(10, count by (__name__) ({__name__!=""}))', "6h")}>Series growth</a>
        </p>
      </section>
      <Largest title="Top metrics by series count" of={head?.seriesCountByMetricName} whole={t.series}
        show={c => <a href={query(`count(${selector(c.name)})`)}><Text most={200}>{c.name}</Text></a>} />
      <Largest title="Top labels by value count" of={head?.labelValueCountByLabelName} whole={0}
        show={c => <a href={query(`topk(20, count by (${/^\w+$/.test(c.name) ? c.name : JSON.stringify(c.name)}) ({__name__!=""}))`)}><Text most={200}>{c.name}</Text></a>} />
      <Refusals of={t} />
      <Fault failure={limits.failure ?? status.failure ?? deletions.failure} />
    </div>
  );
}

function Refusals({ of: t }: { of: Use }) {
  if (!t.refusals?.length && !t.limited_per_minute) return null;
  return (
    <section class="across">
      <h2>Rejected writes</h2>
      {t.limited_per_minute > 0 && (
        <p>
{short(t.limited_per_minute)} requests per minute are rejected with HTTP 429, because the tenant exceeds <code>limits.ingestion_rate</code> ({short(t.ingestion_rate)} samples/s). Clients may retry or drop them.
        </p>
      )}
      {t.refusals?.map(r => (
        <div key={r.reason} class="refusal">
          <b>{r.reason}</b> {r.per_minute > 0 ? `${short(r.per_minute)} samples per minute` : <span class="dim">last seen {ago(r.last)}</span>}
          <br /><code><Text>{r.example}</Text></code>
        </div>
      ))}
    </section>
  );
}
