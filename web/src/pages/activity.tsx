// The Activity page. It lists running queries and top queries, and lets the user stop a query.
import { useState } from "preact/hooks";
import { fetchJSON, RequestError } from "../api";
import { useRequest } from "../request";
import { formatCount, truncateMiddle } from "../format";
import { isTenantList, whoami } from "../header";
import { ButtonGroup, ErrorMessage, PartialResultWarning } from "../components";
import { Table } from "../table";
import { formatRoughDuration } from "../time";
import { getParam, setParams, useURL } from "../url";
import {
  sortParams,
  topQueryColumns,
  runningColumns,
  type TopQuery,
  type RunningQuery,
} from "./parts/activity/columns";

interface QueryList<T> {
  queries: T[];
  missing?: { member: string; reason: string }[];
}

/** Any client can mark its queries as generated, so they are hidden only below this total CPU time. */
const maxHiddenCPUSeconds = 60;

/** summarize returns the status line for the running and queued queries. */
function summarize({ queries, missing }: QueryList<RunningQuery>): string {
  const waiting = queries.filter(q => q.state === "queued").length;
  const running = queries.length - waiting;
  if (!queries.length) return missing?.length ? "Running queries are unknown." : "No running queries.";
  const oldest = Math.max(...queries.map(q => q.seconds));
  const queued = waiting ? `, ${waiting} queued` : "";
  const age = formatRoughDuration(oldest);
  return `${formatCount(running, "query", "queries")} running${queued}. The oldest started ${age} ago.`;
}

export default function Activity() {
  useURL();
  const { data: identity } = useRequest(whoami, []);
  const selected = getParam("tenant");
  const currentTenant = isTenantList() ? "" : selected || identity?.tenant || "";
  const singleTenant = !identity?.admin_api_enabled || getParam("of") === "one";
  const tenant = singleTenant ? currentTenant : undefined;
  const running = useRequest(
    signal => fetchJSON<QueryList<RunningQuery>>("api/v1/queries", { tenant }, { signal }),
    [tenant],
    2,
  );

  const order = (getParam("heavy") || "CPU").replace(/^-/, "");
  const top = useRequest(
    signal =>
      fetchJSON<QueryList<TopQuery>>(
        "api/v1/queries/heavy",
        { tenant, sort: sortParams[order], limit: 500 },
        { signal },
      ),
    [tenant, order],
    15,
  );

  const [stopped, setStopped] = useState<Set<string>>(new Set());
  const [failure, setFailure] = useState<RequestError>();

  const stop = async (q: RunningQuery) => {
    setFailure(undefined);
    // A query of several tenants belongs to no single tenant, so only its ID identifies it.
    const tenant = isTenantList(q.tenant) ? "" : q.tenant;
    await fetchJSON(`api/v1/queries/${q.id}`, { tenant }, { method: "DELETE", tenant });
    setStopped(before => new Set(before).add(q.id));
    running.reload();
  };

  const stopOwn = (q: RunningQuery) =>
    stop(q).catch((err: unknown) => setFailure(err instanceof RequestError ? err : new RequestError(String(err), 0)));
  const queries = running.data?.queries ?? [];

  const generated = top.data?.queries.filter(q => q.source.browsing) ?? [];
  const generatedCPU = generated.reduce((sum, q) => sum + q.cpu_seconds, 0);
  const showGenerated = getParam("ui") ? getParam("ui") === "1" : generatedCPU > maxHiddenCPUSeconds;
  const topQueries = top.data?.queries.filter(q => showGenerated || !q.source.browsing).slice(0, 100) ?? [];

  return (
    <>
      <div class="row headline">
        <h1>Activity</h1>
        <span class="dim" role="status">
          {running.data && !running.failure && summarize(running.data)}
        </span>
        <span class="grow" />
        {identity?.admin_api_enabled && currentTenant && (
          <ButtonGroup
            choices={{ all: "All tenants", one: `Only ${truncateMiddle(currentTenant, 24)}` }}
            value={singleTenant ? "one" : "all"}
            label="Tenant filter"
            onSelect={v => setParams({ of: v === "one" ? v : "" })}
          />
        )}
      </div>
      <ErrorMessage failure={failure} />
      <ErrorMessage failure={running.failure} onRetry={running.reload} />
      <PartialResultWarning members={running.data?.missing} />
      {queries.length > 0 && (
        <div class="running">
          <Table
            rows={queries}
            columns={runningColumns({ currentTenant, stop, stopOwn, stopped })}
            id={q => q.member + q.id}
            name="running"
            sort="since"
          />
        </div>
      )}
      <h2>Top queries in the last hour</h2>
      <ErrorMessage failure={top.failure} onRetry={top.reload} />
      <PartialResultWarning members={top.data?.missing} />
      {generated.length > 0 && (
        <label class="dim">
          <input type="checkbox" checked={showGenerated} onChange={() => setParams({ ui: showGenerated ? 0 : 1 })} />{" "}
          Include {formatCount(generated.length, "query", "queries")} that the web UI generated (
          {formatRoughDuration(generatedCPU)} of CPU time)
        </label>
      )}
      {top.data && (
        <Table
          rows={topQueries}
          columns={topQueryColumns(topQueries)}
          id={q => `${q.tenant} ${q.kind} ${q.source.browsing} ${q.query}`}
          name="heavy"
          sort="CPU"
          empty={top.data.missing?.length ? "Top queries are unknown." : "No queries of users in the last hour."}
        />
      )}
    </>
  );
}
