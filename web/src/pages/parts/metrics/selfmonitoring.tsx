// Tiles for the self-monitoring metrics that a single-node server writes.
import { useMemo } from "preact/hooks";
import { coversTenant, whoami } from "../../../header";
import { useRequest } from "../../../request";
import { now } from "../../../time";
import { fetchMetricList, maxNames } from "./list";
import { Tiles, defaultRange } from "./tiles";

/** selfMonitoringTenant is the tenant that stores the server's own metrics. */
const selfMonitoringTenant = "duramen";
/** featuredMetrics matches the metrics that are shown first: throughput and resource usage. */
const featuredMetrics = new RegExp(
  "^(duramen_(distributor_received_samples|http_request|ingester_(ingested_samples_total|memory_series))|" +
    "go_goroutines|process_(cpu|resident))",
);

/** SelfMonitoring shows the server's own metrics while the selected tenant is empty. */
export function SelfMonitoring() {
  const { data } = useRequest(
    async signal => {
      if (!coversTenant(await whoami(), selfMonitoringTenant)) return undefined;
      const end = now();
      return fetchMetricList(
        { start: end - 3600, end, filters: {}, find: "", limit: maxNames, largest: false },
        { signal, tenant: selfMonitoringTenant },
      );
    },
    [],
    15,
  );

  const metrics = useMemo(
    () =>
      data?.metrics.toSorted((a, b) => Number(featuredMetrics.test(b.name)) - Number(featuredMetrics.test(a.name))) ??
      [],
    [data],
  );

  if (!data || !metrics.length) return null;
  return (
    <>
      <h2>Self-monitoring metrics</h2>
      <Tiles metrics={metrics} range={defaultRange(data)} labels={{}} tenant={selfMonitoringTenant} />
    </>
  );
}
