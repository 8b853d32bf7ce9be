// Table columns for running queries and top queries.
import { bytes, exact, short, visible } from "../../../format";
import { Bar, Confirm, Text } from "../../../parts";
import type { Column } from "../../../table";
import { about, ago, duration } from "../../../time";
import { link } from "../../../url";

/** Query describes a query and its cost in an api/v1/queries response. start, end and step are in milliseconds. */
interface Query {
  id: string;
  tenant: string;
  kind: string;
  query: string;
  start: number;
  end: number;
  step?: number;
  from: { rule_group?: string; dashboard?: string; panel?: string; user_agent?: string };
  seconds: number;
  cpu_seconds: number;
  series: number;
  samples: number;
  bytes_read: number;
  bucket_requests: number;
}

export interface Running extends Query {
  member?: string;
  doing: string;
  blocks: number;
  blocks_read: number;
}

export interface Heavy extends Query {
  times: number;
  last: number;
}

const kinds: Record<string, string> = {
  series: "series", labels: "label names", label_values: "label values", federate: "federation", read: "remote read",
};

/** renderQuery renders a query as a link that opens it on the Query page with its original time range. */
function asked(q: Query) {
  const instant = q.kind === "query" || q.kind === "rule";
  const long = q.start > 0 ? (q.end - q.start) / 1000 : 0, range = long > 60 ? Math.round(long) : long;
  const end = new Date(q.end).toISOString().slice(0, 19).replace("T", " ");
  const over = range > 0 ? duration(range) : instant ? "Instant query" : "all time";
  const what = [kinds[q.kind], over, q.step && `step ${duration(q.step / 1000)}`].filter(Boolean).join(", ");
  const url = link("graph", {
    tenant: q.tenant, "g0.expr": q.query, "g0.range_input": duration(range || 3600), "g0.end_input": end,
    "g0.step_input": q.step && q.step / 1000, "g0.tab": instant ? 1 : 0,
  });
  return (
    <>
      {q.query && <a class="asked" href={url} title={visible(q.query)}><Text most={240}>{q.query}</Text></a>}
      <span class="about"><span class="whose"><Text most={24}>{q.tenant}</Text></span>{what}</span>
    </>
  );
}

const tenant: Column<Query> = {
  name: "tenant", value: q => q.tenant, show: q => <span class="whose"><Text most={24}>{q.tenant}</Text></span>, wide: true,
};

/** renderSource renders the origin of a query: a rule group, a Grafana dashboard or a user agent. */
function sender({ from }: Query) {
  if (from.rule_group) return <>Rule group <Text most={40}>{from.rule_group}</Text></>;
  if (!from.dashboard && from.user_agent?.startsWith("Mozilla/")) return <span title={visible(from.user_agent)}>Browser</span>;
  if (!from.dashboard) return <Text most={40}>{from.user_agent || "–"}</Text>;
  return <>Dashboard <Text most={24}>{from.dashboard}</Text>{from.panel && <>, panel <Text most={12}>{from.panel}</Text></>}</>;
}

const waits: Record<string, string> = { permit: "Queued", ingesters: "Waiting for ingesters", client: "Sending response" };

function doing(q: Running) {
  if (q.doing === "blocks" || q.blocks_read < q.blocks) {
    return <span class="doing">Reading blocks, {exact(q.blocks_read)} of {exact(q.blocks)} open<Bar share={0.79 * (q.blocks ? q.blocks_read / q.blocks : 0)} /></span>;
  }
  return <span class="whose">{waits[q.doing] ?? "Evaluating"}</span>;
}

/**
 * StopActions holds the state and callbacks of the Stop buttons. Stopping a query of another tenant
 * requires confirmation.
 */
export interface Stops {
  own: string;
  stopped: Set<string>;
  stop: (q: Running) => Promise<void>;
  stopOwn: (q: Running) => void;
}

function stopButton(q: Running, { own, stopped, stop, stopOwn }: Stops) {
  if (stopped.has(q.id)) return <span class="dim">Stopping…</span>;
  if (q.tenant === own) return <button class="stop" onClick={() => stopOwn(q)}>Stop</button>;
  const what = (
    <>Stop this query of tenant <b><Text>{q.tenant}</Text></b>? The client receives an error.
      <code class="asked"><Text most={400}>{q.query || kinds[q.kind] || q.kind}</Text></code></>
  );
  return <Confirm name="Stop" what={what} onConfirm={() => stop(q)} />;
}

export const runningColumns = (stops: Stops): Column<Running>[] => [
  { name: " ", value: () => "", show: q => stopButton(q, stops) },
  { name: "query", value: q => q.query, show: asked },
  tenant,
  { name: "since", heading: "Duration", value: q => q.seconds, show: q => about(q.seconds) },
  { name: "doing", heading: "State", value: q => q.doing, show: doing, wide: true },
  { name: "CPU", value: q => q.cpu_seconds, show: q => about(q.cpu_seconds), hint: "Querier CPU time" },
  { name: "samples", value: q => q.samples, show: q => short(q.samples), wide: true },
  { name: "read", heading: "Bytes read", value: q => q.bytes_read, show: q => bytes(q.bytes_read), wide: true, hint: "Bytes read from the bucket, the local disk and other instances" },
  { name: "from", heading: "Source", value: q => q.from.rule_group ?? q.from.dashboard ?? q.from.user_agent ?? "", show: sender, wide: true },
];

/** sortParams maps column names to values of the sort parameter of api/v1/queries/heavy. */
export const byName: Record<string, string> = {
  CPU: "cpu", time: "seconds", times: "times", samples: "samples", read: "bytes", "bucket requests": "requests", last: "last",
};

/**
 * topQueryColumns returns the columns of the top queries table. The CPU column has a bar relative to the
 * highest CPU time.
 */
export function heavyColumns(all: Heavy[]): Column<Heavy>[] {
  const most = Math.max(...all.map(q => q.cpu_seconds), 1e-9);
  const cpu = (q: Heavy) => <>{about(q.cpu_seconds)}<span class="weight" style={{ width: `${(100 * q.cpu_seconds) / most}%` }} /></>;
  return [
    { name: "query", value: q => q.query, show: asked },
    tenant,
    { name: "CPU", value: q => q.cpu_seconds, show: cpu, hint: "Querier CPU time, summed over all executions" },
    { name: "times", heading: "Count", value: q => q.times, show: q => exact(q.times) },
    { name: "time", heading: "Duration", value: q => q.seconds, show: q => about(q.seconds), wide: true, hint: "Response time, summed over all executions" },
    { name: "samples", value: q => q.samples, show: q => short(q.samples), wide: true },
    { name: "read", heading: "Bytes read", value: q => q.bytes_read, show: q => bytes(q.bytes_read), wide: true, hint: "Bytes read from the bucket, the local disk and other instances" },
    { name: "bucket requests", value: q => q.bucket_requests, show: q => exact(q.bucket_requests), wide: true },
    { name: "last", heading: "Last run", value: q => q.last, show: q => ago(q.last), wide: true },
    { name: "from", heading: "Source", value: q => q.from.rule_group ?? q.from.dashboard ?? q.from.user_agent ?? "", show: sender, wide: true, hint: "Source of the last execution" },
  ];
}
