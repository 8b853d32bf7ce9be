// Query statistics: a summary line and a popover with timings, bytes read and the use of rollups.
import { useRef } from "preact/hooks";
import { formatBytes, formatCount, formatExact } from "../../../format";
import { PropertyList } from "../../../components";
import { formatRoughDuration, formatDuration } from "../../../time";
import type { DayRange, QueryResult } from "./run";

/** reasons explains the values of DayRange.reason that are not clear by themselves. */
const reasons: Record<string, string> = {
  step: "the steps are not on full UTC hours",
  range: "a range starts within an hour",
  function: "the function needs every sample",
  values: "the rollup omits samples that the query needs",
  disabled: "rollups are disabled",
  retention: "retention boundary",
  deletion: "pending series deletion",
  unreadable: "a rollup could not be read",
};

const countDays = (ranges: DayRange[]) =>
  ranges.reduce((sum, r) => sum + 1 + (Date.parse(r.last) - Date.parse(r.first)) / 86400_000, 0);

/** DaySources lists, for each selector, which days were read from rollups and why the other days were read raw. */
function DaySources({ days }: { days: DayRange[] }) {
  const severalTenants = days.some(r => r.tenant !== days[0]!.tenant);
  const titleOf = (r: DayRange) => (severalTenants ? `${r.tenant}: ${r.selector}` : r.selector);
  return (
    <>
      {[...new Set(days.map(titleOf))].map(title => (
        <section class="day-sources">
          <code>{title}</code>
          <dl class="facts">
            {days
              .filter(r => titleOf(r) === title)
              .map(r => (
                <>
                  <dt>{r.first === r.last ? r.first : `${r.first} to ${r.last}`}</dt>
                  <dd>{r.source === "rollup" ? "Rollups" : `Raw samples: ${reasons[r.reason ?? ""] ?? r.reason}`}</dd>
                </>
              ))}
          </dl>
        </section>
      ))}
    </>
  );
}

export function QueryCost({ result }: { result: QueryResult }) {
  const { rows, samples, span, stats, days = [], elapsedMs, type } = result;
  const rollupDays = countDays(days.filter(r => r.source === "rollup"));
  const popover = useRef<HTMLDivElement>(null);
  const resultSize =
    type === "scalar" || type === "string" ? type : `${formatExact(samples?.length ?? rows.length)} series`;
  const parts = [
    resultSize,
    span.end > span.start && `step ${formatDuration(span.step)}`,
    stats && formatCount(stats.samples, "sample"),
    stats && stats.blocks > 0 && `${formatCount(stats.blocks, "block")}, ${formatBytes(stats.bytes_read)}`,
    rollupDays > 0 && `${Math.floor((100 * rollupDays) / countDays(days))}% of days from rollups`,
    formatRoughDuration(elapsedMs / 1000),
  ];

  const line = parts.filter(Boolean).join(" · ");
  if (!stats) return <span class="cost dim">{line}</span>;
  const time = (s: number) => s > 0 && formatRoughDuration(s);

  return (
    <>
      <button class="cost plain dim" title="Query statistics" onClick={() => popover.current?.showPopover()}>
        {line}
      </button>
      <div ref={popover} popover="auto" class="query-stats">
        <PropertyList
          items={{
            "Total time": formatRoughDuration(elapsedMs / 1000),
            "Server time": formatRoughDuration(stats.seconds),
            "Queue time": time(stats.queue_seconds),
            "Ingester wait time": time(stats.ingesters_seconds),
            "Block wait time": time(stats.blocks_seconds),
            "CPU time": time(stats.cpu_seconds),
            "Series read": formatExact(stats.series),
            "Samples read": formatExact(stats.samples),
            "Bytes read": formatBytes(stats.bytes_read),
            "Read from bucket":
              stats.bucket_requests > 0 &&
              `${formatBytes(stats.bucket_bytes)} in ${formatCount(stats.bucket_requests, "request")}`,
            "Read from disk cache": stats.cached_bytes > 0 && formatBytes(stats.cached_bytes),
          }}
        />
        <DaySources days={days} />
      </div>
    </>
  );
}
