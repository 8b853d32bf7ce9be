// The Cardinality page. It shows which metrics and labels have the most series, and which metrics are unused.
import { ButtonGroup, ErrorMessage } from "../components";
import { formatPercent } from "../format";
import { whoami } from "../header";
import { useRequest } from "../request";
import { getParam, setParams, useURL } from "../url";
import { fetchMetricUsage } from "./parts/cardinality/data";
import { Explorer } from "./parts/cardinality/explorer";
import { Unused } from "./parts/cardinality/unused";

export default function Cardinality() {
  useURL();
  const { data: identity } = useRequest(whoami, []);
  const tenant = getParam("tenant") || (identity?.tenant ?? "");
  // The key discards the state, such as selected metrics, when the tenant changes.
  return <TenantCardinality key={getParam("tenant")} tenant={tenant} />;
}

function TenantCardinality({ tenant }: { tenant: string }) {
  const view = getParam("view") === "unused" ? "unused" : "series";
  const days = getParam("days");
  const { data: usage, failure, reload } = useRequest(signal => fetchMetricUsage(days, signal), [days]);
  const unusedShare = usage?.series ? ` (${formatPercent(usage.unused_series / usage.series)})` : "";

  return (
    <>
      <div class="row headline">
        <h1>Cardinality</h1>
        <ButtonGroup
          choices={{ series: "Series", unused: "Unused metrics" + unusedShare }}
          value={view}
          onSelect={v => setParams({ view: v === "series" ? "" : v })}
          label="View"
        />
      </div>
      {view === "series" && <Explorer usage={usage} />}
      {view === "unused" && <ErrorMessage failure={failure} onRetry={reload} />}
      {view === "unused" && usage && <Unused usage={usage} tenant={tenant} />}
    </>
  );
}
