// The progress indicator for slow queries.
import { useEffect, useState } from "preact/hooks";
import { ask } from "../../../api";
import { useAsk } from "../../../ask";
import { bytes, short } from "../../../format";
import { about } from "../../../time";

/** RunningQuery holds the progress fields of a query in the api/v1/queries response. */
interface Running {
  doing: string;
  samples: number;
  blocks: number;
  blocks_read: number;
  bytes_read: number;
}

const doing: Record<string, string> = {
  permit: "Queued",
  ingesters: "Waiting for ingesters",
  blocks: "Reading blocks",
  client: "Sending response",
  evaluating: "Evaluating",
};

/** Progress appears after one second. It shows the elapsed time, and the query's state if the server reports one. */
export function Progress({ id, since }: { id: string; since: number }) {
  const [passed, setPassed] = useState(0);
  useEffect(() => {
    const clock = setInterval(() => setPassed((performance.now() - since) / 1000), 200);
    return () => clearInterval(clock);
  }, [since]);
  return passed < 1 ? null : (
    <span class="progress" role="status">
      <span class="moving" />
      {about(passed)}
      <Doing id={id} />
    </span>
  );
}

function Doing({ id }: { id: string }) {
  const { data } = useAsk(signal => ask<{ queries: Running[] }>("api/v1/queries", { id }, { signal }), [id], 1);
  const q = data?.queries[0];
  if (!q) return null;
  return (
    <span>
      {[
        doing[q.doing] ?? q.doing,
        q.blocks > 0 && `block ${q.blocks_read} of ${q.blocks}`,
        q.samples > 0 && `${short(q.samples)} samples`,
        q.bytes_read > 0 && bytes(q.bytes_read),
      ]
        .filter(Boolean)
        .join(" · ")}
    </span>
  );
}
