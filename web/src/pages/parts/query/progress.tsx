// The progress indicator for slow queries.
import { useEffect, useState } from "preact/hooks";
import { fetchJSON } from "../../../api";
import { readsWholeTenant } from "../../../header";
import { useRequest } from "../../../request";
import { formatBytes, formatCount } from "../../../format";
import { formatRoughDuration } from "../../../time";

/** RunningQuery holds the progress fields of a query in the api/v1/queries response. */
interface RunningQuery {
  state: string;
  samples: number;
  blocks: number;
  blocks_read: number;
  bytes_read: number;
}

const stateLabels: Record<string, string> = {
  queued: "Queued",
  ingesters: "Waiting for ingesters",
  blocks: "Reading blocks",
  client: "Sending response",
  evaluating: "Evaluating",
};

/** Progress appears after one second. It shows the elapsed time, and the query's state if the server reports one. */
export function Progress({ id, since }: { id: string; since: number }) {
  const [elapsed, setElapsed] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setElapsed((performance.now() - since) / 1000), 200);
    return () => clearInterval(timer);
  }, [since]);
  return elapsed < 1 ? null : (
    <span class="progress" role="status">
      <span class="moving" />
      {formatRoughDuration(elapsed)}
      <QueryState id={id} />
    </span>
  );
}

function QueryState({ id }: { id: string }) {
  const { data } = useRequest(
    async signal =>
      (await readsWholeTenant())
        ? fetchJSON<{ queries: RunningQuery[] }>("api/v1/queries", { id }, { signal })
        : { queries: [] },
    [id],
    1,
  );

  const q = data?.queries[0];
  if (!q) return null;
  return (
    <span>
      {[
        stateLabels[q.state] ?? q.state,
        q.blocks > 0 && `block ${q.blocks_read} of ${q.blocks}`,
        q.samples > 0 && formatCount(q.samples, "sample"),
        q.bytes_read > 0 && formatBytes(q.bytes_read),
      ]
        .filter(Boolean)
        .join(" · ")}
    </span>
  );
}
