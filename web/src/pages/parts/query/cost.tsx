// Query statistics: a summary line and a popover with timings and bytes read.
import { useRef } from "preact/hooks";
import { bytes, count, exact, short } from "../../../format";
import { Facts } from "../../../parts";
import { about, duration } from "../../../time";
import type { Shown } from "./run";

export function Cost({ of: { rows, samples, span, use, took, type } }: { of: Shown }) {
  const more = useRef<HTMLDivElement>(null);
  const found = type === "scalar" || type === "string" ? type : `${exact(samples?.length ?? rows.length)} series`;
  const parts = [
    found,
    span.end > span.start && `step ${duration(span.step)}`,
    use && `${short(use.samples)} samples`,
    use && use.blocks > 0 && `${count(use.blocks, "block")}, ${bytes(use.bytes_read)}`,
    about(took / 1000),
  ];
  const line = parts.filter(Boolean).join(" · ");
  if (!use) return <span class="cost dim">{line}</span>;
  const time = (s: number) => s > 0 && about(s);
  return (
    <>
      <button class="cost plain dim" title="Query statistics" onClick={() => more.current?.showPopover()}>
        {line}
      </button>
      <div ref={more} popover="auto" class="spent">
        <Facts
          of={{
            "Total time": about(took / 1000),
            "Server time": about(use.seconds),
            "Queue time": time(use.permit_seconds),
            "Ingester wait time": time(use.ingesters_seconds),
            "Block wait time": time(use.blocks_seconds),
            "CPU time": time(use.cpu_seconds),
            "Series read": exact(use.series),
            "Samples read": exact(use.samples),
            "Bytes read": bytes(use.bytes_read),
            "Read from bucket":
              use.bucket_requests > 0 && `${bytes(use.bucket_bytes)} in ${count(use.bucket_requests, "request")}`,
            "Read from disk cache": use.cached_bytes > 0 && bytes(use.cached_bytes),
          }}
        />
      </div>
    </>
  );
}
