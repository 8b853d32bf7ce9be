// Table columns for running queries and top queries.
import { formatBytes, formatExact, formatCompact, escapeInvisible } from "../../../format";
import { UsageBar, ConfirmButton, Text } from "../../../components";
import type { Column } from "../../../table";
import { formatRoughDuration, formatAgo, formatDuration } from "../../../time";
import { pageURL } from "../../../url";

/** Query describes a query and its cost in an api/v1/queries response. start, end and step are in milliseconds. */
interface Query {
  id: string;
  tenant: string;
  kind: string;
  query: string;
  start: number;
  end: number;
  step?: number;
  source: { rule_group?: string; dashboard?: string; panel?: string; user_agent?: string; browsing?: boolean };
  seconds: number;
  cpu_seconds: number;
  series: number;
  samples: number;
  bytes_read: number;
  bucket_requests: number;
}

export interface RunningQuery extends Query {
  member?: string;
  state: string;
  blocks: number;
  blocks_read: number;
}

export interface TopQuery extends Query {
  count: number;
  last: number;
}

const kindLabels: Record<string, string> = {
  series: "series",
  labels: "label names",
  label_values: "label values",
  federate: "federation",
  read: "remote read",
};

/** renderQuery renders a query as a link that opens it on the Query page with its original time range. */
function renderQuery(q: Query) {
  const instant = q.kind === "query" || q.kind === "rule";
  const seconds = q.start > 0 ? (q.end - q.start) / 1000 : 0;
  const range = seconds > 60 ? Math.round(seconds) : seconds;
  const end = new Date(q.end).toISOString().slice(0, 19).replace("T", " ");
  const rangeText = range > 0 ? formatDuration(range) : instant ? "Instant query" : "all time";
  const details = [kindLabels[q.kind], rangeText, q.step && `step ${formatDuration(q.step / 1000)}`]
    .filter(Boolean)
    .join(", ");

  const url = pageURL("graph", {
    tenant: q.tenant,
    "g0.expr": q.query,
    "g0.range_input": formatDuration(range || 3600),
    "g0.end_input": end,
    "g0.step_input": q.step && q.step / 1000,
    "g0.tab": instant ? 1 : 0,
  });

  return (
    <>
      {q.query && (
        <a class="query-text" href={url} title={escapeInvisible(q.query)}>
          <Text maxLength={240}>{q.query}</Text>
        </a>
      )}
      <span class="query-meta">
        <span class="secondary">
          <Text maxLength={24}>{q.tenant}</Text>
        </span>
        {details}
      </span>
    </>
  );
}

const tenantColumn: Column<Query> = {
  name: "tenant",
  value: q => q.tenant,
  render: q => (
    <span class="secondary">
      <Text maxLength={24}>{q.tenant}</Text>
    </span>
  ),
  wideOnly: true,
};

/** renderSource renders the origin of a query: a rule group, a Grafana dashboard or a user agent. */
function renderSource({ source }: Query) {
  if (source.rule_group) {
    return (
      <>
        Rule group <Text maxLength={40}>{source.rule_group}</Text>
      </>
    );
  }

  if (!source.dashboard && source.user_agent?.startsWith("Mozilla/")) {
    return <span title={escapeInvisible(source.user_agent)}>{source.browsing ? "Web UI" : "Browser"}</span>;
  }
  if (!source.dashboard) return <Text maxLength={40}>{source.user_agent || "–"}</Text>;

  return (
    <>
      Dashboard <Text maxLength={24}>{source.dashboard}</Text>
      {source.panel && (
        <>
          , panel <Text maxLength={12}>{source.panel}</Text>
        </>
      )}
    </>
  );
}

const stateLabels: Record<string, string> = {
  queued: "Queued",
  ingesters: "Waiting for ingesters",
  client: "Sending response",
};

function renderState(q: RunningQuery) {
  if (q.state === "blocks" || q.blocks_read < q.blocks) {
    return (
      <span class="query-state">
        Reading blocks, {formatExact(q.blocks_read)} of {formatExact(q.blocks)} open
        <UsageBar fraction={0.79 * (q.blocks ? q.blocks_read / q.blocks : 0)} />
      </span>
    );
  }
  return <span class="secondary">{stateLabels[q.state] ?? "Evaluating"}</span>;
}

/**
 * StopActions holds the state and callbacks of the Stop buttons. Stopping a query of another tenant
 * requires confirmation.
 */
export interface StopActions {
  currentTenant: string;
  stopped: Set<string>;
  stop: (q: RunningQuery) => Promise<void>;
  stopOwn: (q: RunningQuery) => void;
}

function stopButton(q: RunningQuery, { currentTenant, stopped, stop, stopOwn }: StopActions) {
  if (stopped.has(q.id)) return <span class="dim">Stopping…</span>;
  if (q.tenant === currentTenant) {
    return (
      <button class="stop" onClick={() => stopOwn(q)}>
        Stop
      </button>
    );
  }

  const description = (
    <>
      Stop this query of tenant{" "}
      <b>
        <Text>{q.tenant}</Text>
      </b>
      ? The client receives an error.
      <code class="query-text">
        <Text maxLength={400}>{q.query || kindLabels[q.kind] || q.kind}</Text>
      </code>
    </>
  );
  return <ConfirmButton name="Stop" description={description} onConfirm={() => stop(q)} />;
}

export const runningColumns = (actions: StopActions): Column<RunningQuery>[] => [
  { name: " ", value: () => "", render: q => stopButton(q, actions) },
  { name: "query", value: q => q.query, render: renderQuery },
  tenantColumn,
  { name: "since", heading: "Duration", value: q => q.seconds, render: q => formatRoughDuration(q.seconds) },
  { name: "state", heading: "State", value: q => q.state, render: renderState, wideOnly: true },
  {
    name: "CPU",
    value: q => q.cpu_seconds,
    render: q => formatRoughDuration(q.cpu_seconds),
    tooltip: "Querier CPU time",
  },
  { name: "samples", value: q => q.samples, render: q => formatCompact(q.samples), wideOnly: true },
  {
    name: "read",
    heading: "Bytes read",
    value: q => q.bytes_read,
    render: q => formatBytes(q.bytes_read),
    wideOnly: true,
    tooltip: "Bytes read from the bucket, the local disk and other instances",
  },
  {
    name: "source",
    heading: "Source",
    value: q => q.source.rule_group ?? q.source.dashboard ?? q.source.user_agent ?? "",
    render: renderSource,
    wideOnly: true,
  },
];

/** sortParams maps column names to values of the sort parameter of api/v1/queries/heavy. */
export const sortParams: Record<string, string> = {
  CPU: "cpu",
  time: "seconds",
  count: "count",
  samples: "samples",
  read: "bytes",
  "bucket requests": "requests",
  last: "last",
};

/**
 * topQueryColumns returns the columns of the top queries table. The CPU column has a bar relative to the
 * highest CPU time.
 */
export function topQueryColumns(queries: TopQuery[]): Column<TopQuery>[] {
  const maxCPU = Math.max(...queries.map(q => q.cpu_seconds), 1e-9);
  const cpu = (q: TopQuery) => (
    <>
      {formatRoughDuration(q.cpu_seconds)}
      <span class="weight" style={{ width: `${(100 * q.cpu_seconds) / maxCPU}%` }} />
    </>
  );
  return [
    { name: "query", value: q => q.query, render: renderQuery },
    tenantColumn,
    { name: "CPU", value: q => q.cpu_seconds, render: cpu, tooltip: "Querier CPU time, summed over all executions" },
    { name: "count", heading: "Count", value: q => q.count, render: q => formatExact(q.count) },
    {
      name: "time",
      heading: "Duration",
      value: q => q.seconds,
      render: q => formatRoughDuration(q.seconds),
      wideOnly: true,
      tooltip: "Response time, summed over all executions",
    },
    { name: "samples", value: q => q.samples, render: q => formatCompact(q.samples), wideOnly: true },
    {
      name: "read",
      heading: "Bytes read",
      value: q => q.bytes_read,
      render: q => formatBytes(q.bytes_read),
      wideOnly: true,
      tooltip: "Bytes read from the bucket, the local disk and other instances",
    },
    {
      name: "bucket requests",
      value: q => q.bucket_requests,
      render: q => formatExact(q.bucket_requests),
      wideOnly: true,
    },
    { name: "last", heading: "Last run", value: q => q.last, render: q => formatAgo(q.last), wideOnly: true },
    {
      name: "source",
      heading: "Source",
      value: q => q.source.rule_group ?? q.source.dashboard ?? q.source.user_agent ?? "",
      render: renderSource,
      wideOnly: true,
      tooltip: "Source of the last execution",
    },
  ];
}
