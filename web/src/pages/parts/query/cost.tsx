// Query statistics: a summary line and a popover with timings and bytes read.
import { useRef } from "preact/hooks";
import { formatBytes, formatCount, formatExact, formatCompact } from "../../../format";
import { PropertyList } from "../../../components";
import { formatRoughDuration, formatDuration } from "../../../time";
import type { QueryResult } from "./run";

export function QueryCost({ result: { rows, samples, span, stats, elapsedMs, type } }: { result: QueryResult }) {
  const popover = useRef<HTMLDivElement>(null);
  const resultSize =
    type === "scalar" || type === "string" ? type : `${formatExact(samples?.length ?? rows.length)} series`;
  const parts = [
    resultSize,
    span.end > span.start && `step ${formatDuration(span.step)}`,
    stats && `${formatCompact(stats.samples)} samples`,
    stats && stats.blocks > 0 && `${formatCount(stats.blocks, "block")}, ${formatBytes(stats.bytes_read)}`,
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
      </div>
    </>
  );
}
