// The Activity page. It lists running queries and top queries, and lets the user stop a query.
import { useState } from "preact/hooks";
import { ask, Failure } from "../api";
import { useAsk } from "../ask";
import { count, middle } from "../format";
import { whoami } from "../header";
import { Choice, Fault, Missing } from "../parts";
import { Table } from "../table";
import { about } from "../time";
import { param, setParams, useURL } from "../url";
import { byName, heavyColumns, runningColumns, type Heavy, type Running } from "./parts/activity/columns";

interface Answer<T> {
  queries: T[];
  missing?: { member: string; reason: string }[];
}

/** summarize returns the status line for the running and queued queries. */
function sentence(all: Running[]): string {
  const waiting = all.filter(q => q.doing === "permit").length, running = all.length - waiting;
  if (!all.length) return "No running queries.";
  const oldest = Math.max(...all.map(q => q.seconds));
  const queued = waiting ? `, ${waiting} queued` : "";
  return `${count(running, "query", "queries")} running${queued}. The oldest started ${about(oldest)} ago.`;
}

export default function Activity() {
  useURL();
  const { data: who } = useAsk(whoami, []);
  const chosen = param("tenant"), own = chosen || who?.tenant || "", one = !who?.may_operate || param("of") === "one", tenant = one ? own : undefined;
  const running = useAsk(signal => ask<Answer<Running>>("api/v1/queries", { tenant }, { signal }), [tenant], 2);
  const order = (param("heavy") || "CPU").replace(/^-/, "");
  const heavy = useAsk(signal => ask<Answer<Heavy>>("api/v1/queries/heavy", { tenant, sort: byName[order], limit: 100 }, { signal }), [tenant, order], 15);
  const [stopped, setStopped] = useState<Set<string>>(new Set()), [failure, setFailure] = useState<Failure>();

  const stop = async (q: Running) => {
    setFailure(undefined);
    await ask(`api/v1/queries/${q.id}`, { tenant: q.tenant }, { method: "DELETE", tenant: q.tenant });
    setStopped(before => new Set(before).add(q.id));
    running.again();
  };
  const stopOwn = (q: Running) => stop(q).catch((err: unknown) => setFailure(err instanceof Failure ? err : new Failure(String(err), 0)));
  const all = running.data?.queries ?? [];
  return (
    <>
      <div class="row headline">
        <h1>Activity</h1>
        <span class="dim" role="status">{running.data && sentence(all)}</span>
        <span class="grow" />
        {who?.may_operate && own && (
          <Choice of={{ all: "All tenants", one: `Only ${middle(own, 24)}` }} value={one ? "one" : "all"} label="Tenant filter"
            onChoose={v => setParams({ of: v === "one" ? v : "" })} />
        )}
      </div>
      <Fault failure={failure} />
      <Fault failure={running.failure} again={running.again} />
      <Missing members={running.data?.missing} />
      {all.length > 0 && (
        <div class="running">
          <Table rows={all} columns={runningColumns({ own, stop, stopOwn, stopped })} id={q => q.member + q.id} name="running" sort="since" />
        </div>
      )}
      <h2>Top queries in the last hour</h2>
      <Fault failure={heavy.failure} again={heavy.again} />
      <Missing members={heavy.data?.missing} />
      {heavy.data && <Table rows={heavy.data.queries} columns={heavyColumns(heavy.data.queries)} id={q => `${q.tenant} ${q.kind} ${q.query}`}
        name="heavy" sort="CPU" empty="No queries in the last hour." />}
    </>
  );
}
