// Tiles for the self-monitoring metrics that a single-node server writes.
import { useMemo } from "preact/hooks";
import { useAsk } from "../../../ask";
import { now } from "../../../time";
import { known, many } from "./known";
import { Tiles, usual } from "./tiles";

/** selfMonitoringTenant is the tenant that stores the server's own metrics. */
const own = "duramen";
/** featuredMetrics matches the metrics that are shown first: throughput and resource usage. */
const telling =
  /^(duramen_(distributor_received_samples|http_request|ingester_(samples_total|series))|go_goroutines|process_(cpu|resident))/;

/** SelfMonitoring shows the server's own metrics while the selected tenant is empty. */
export function Own() {
  const { data } = useAsk(
    signal => {
      const end = now();
      return known({ start: end - 3600, end, where: {}, find: "", most: many, largest: false }, { signal, tenant: own });
    },
    [],
    15,
  );
  const metrics = useMemo(
    () => data?.metrics.toSorted((a, b) => Number(telling.test(b.name)) - Number(telling.test(a.name))) ?? [],
    [data],
  );
  if (!data || !metrics.length) return null;
  return (
    <>
      <h2>Self-monitoring metrics</h2>
      <Tiles metrics={metrics} range={usual(data)} labels={{}} tenant={own} />
    </>
  );
}
