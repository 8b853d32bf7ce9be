// The Silences, Route preview and History views of the Alerts page.
import type { ViewProps } from "./parts/notifications/api";
import { History } from "./parts/notifications/history";
import { RoutePreview } from "./parts/notifications/route";
import { Silences } from "./parts/notifications/silences";

export { formatMatchers, parseLabels, parseMatchers } from "./parts/notifications/matchers";

export default function Notifications({ view, status }: ViewProps) {
  if (view === "history") return <History status={status} />;
  return view === "route" ? <RoutePreview /> : <Silences />;
}
