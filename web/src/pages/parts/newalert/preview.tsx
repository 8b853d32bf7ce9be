// Previews of an unsaved alerting rule: how often it would have fired, and which receivers it notifies.
import { useState } from "preact/hooks";
import { fetchJSON, type Labels } from "../../../api";
import { ErrorMessage, Text } from "../../../components";
import { formatCount } from "../../../format";
import { useRequest } from "../../../request";
import { formatDurationInWords, now } from "../../../time";
import { NoReceiver } from "../alerts/routing";
import { useDebounced } from "../form";
import { fetchRoute } from "../notifications/api";

/** BacktestResult is the response of api/v1/rule_preview. */
interface BacktestResult {
  start: string;
  end: string;
  firings: number;
  alerts: { periods: { firedAt: string; resolvedAt?: string }[] }[] | null;
  notifications?: Record<string, number>;
  warnings?: string[];
}

const timelineCells = 180;

/** maxRouted is the number of series whose routes are previewed. Each needs one request. */
const maxRouted = 20;

/** Timeline marks the parts of the backtest in which at least one alert fired. */
function Timeline({ result: { start, end, alerts } }: { result: BacktestResult }) {
  const fraction = (time: string) => (Date.parse(time) - Date.parse(start)) / (Date.parse(end) - Date.parse(start));
  const cell = (time: string) => Math.min(timelineCells - 1, Math.floor(fraction(time) * timelineCells));
  const fired = new Array<boolean>(timelineCells).fill(false);
  for (const p of alerts?.flatMap(a => a.periods) ?? [])
    fired.fill(true, cell(p.firedAt), cell(p.resolvedAt ?? end) + 1);
  return (
    <svg
      class="firings"
      viewBox={`0 0 ${timelineCells} 1`}
      preserveAspectRatio="none"
      role="img"
      aria-label="Firing periods"
    >
      <path d={fired.map((on, x) => (on ? `M${x} 0h1v1h-1z` : "")).join("")} />
    </svg>
  );
}

/** Backtest evaluates a rule over past data. It hides a result as soon as the rule changes. */
export function Backtest({ rule, interval }: { rule: object; interval: string }) {
  const [days, setDays] = useState(30);
  const input = JSON.stringify({ rule: JSON.stringify(rule), interval });
  const settled = useDebounced(input);
  const { data, failure, busy, reload } = useRequest(
    async signal => {
      const end = Math.floor(now());
      const params = { ...(JSON.parse(settled) as Labels), start: end - days * 86400, end };
      return {
        input: settled,
        ...(await fetchJSON<BacktestResult>("api/v1/rule_preview", params, { method: "POST", signal })),
      };
    },
    [settled, days],
  );
  const result = !busy && data?.input === input ? data : undefined;
  const period = result && formatDurationInWords((Date.parse(result.end) - Date.parse(result.start)) / 1000);
  const notifications = Object.entries(result?.notifications ?? {}).map(
    ([name, n]) => `${formatCount(n, "notification")} to ${name}`,
  );

  return (
    <div class="backtest">
      <p class="row">
        <span class="grow" role="status">
          {result ? (
            <b>
              Would have fired {formatCount(result.firings, "time")} in {period}
            </b>
          ) : (
            <span class="dim">{failure && !busy ? "Backtest failed" : "Running the backtest…"}</span>
          )}
        </span>
        <select aria-label="Backtest period" value={days} onChange={e => setDays(Number(e.currentTarget.value))}>
          {[1, 7, 30].map(n => (
            <option key={n} value={n}>
              {formatCount(n, "day")}
            </option>
          ))}
        </select>
      </p>
      {!busy && <ErrorMessage failure={failure} onRetry={reload} />}
      {result && (
        <>
          <Timeline result={result} />
          <small class="row dim">
            <span class="grow">{period} ago</span>now
          </small>
        </>
      )}
      {notifications.length > 0 && (
        <p class="dim">
          <Text>{`Would have sent ${notifications.join(", ")}.`}</Text>
        </p>
      )}
      {result?.warnings?.map(w => (
        <p key={w} class="warning">
          <Text>{w}</Text>
        </p>
      ))}
    </div>
  );
}

/** Notifies lists the receivers of the alerts that a rule with these labels would create for the series. */
export function Notifies({ series, labels }: { series: Labels[]; labels: Labels }) {
  const alerts = (series.length ? series.slice(0, maxRouted) : [{}]).map(s => ({
    ...s,
    __name__: undefined,
    ...labels,
  }));
  const settled = useDebounced(JSON.stringify(alerts));
  const { data, failure } = useRequest(
    signal => Promise.all((JSON.parse(settled) as Labels[]).map(a => fetchRoute(a, true, signal))),
    [settled],
    // The user may be adding the first receiver in another tab.
    results => (results[0]!.source === "none" ? 10 : 0),
  );
  if (failure)
    return (
      <p class="warning">
        Receivers are unavailable: <Text maxLength={300}>{failure.message}</Text>
      </p>
    );
  if (!data) return <p class="dim">Loading receivers…</p>;

  const { source } = data[0]!;
  if (source === "none") return <NoReceiver target="_blank" />;
  const sent = data.filter(r => !r.dropped);
  const receivers = new Set(
    sent.flatMap(r =>
      source === "external"
        ? ["the external Alertmanager"]
        : (r.routes ?? []).filter(route => route.integrations?.length).map(route => route.receiver),
    ),
  );
  const muted = source === "external" ? 0 : sent.filter(r => r.silencedBy?.length || r.inhibitedBy?.length).length;
  return (
    <p>
      Notifies:{" "}
      <b>
        <Text>{[...receivers].join(", ") || "no receiver"}</Text>
      </b>
      {series.length > maxRouted && <span class="dim"> (for the first {maxRouted} series)</span>}
      {muted > 0 && <span class="warn"> · {muted} series currently muted</span>}
    </p>
  );
}
