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
      <button class="cost plain dim" title="Where the time went" onClick={() => more.current?.showPopover()}>
        {line}
      </button>
      <div ref={more} popover="auto" class="spent">
        <Facts
          of={{
            "there and back": about(took / 1000),
            "on the server": about(use.seconds),
            "waiting for its turn": time(use.permit_seconds),
            "waiting for recent samples": time(use.ingesters_seconds),
            "waiting for blocks": time(use.blocks_seconds),
            calculating: time(use.cpu_seconds),
            "series read": exact(use.series),
            "samples read": exact(use.samples),
            "read in all": bytes(use.bytes_read),
            "from the bucket":
              use.bucket_requests > 0 && `${bytes(use.bucket_bytes)} in ${count(use.bucket_requests, "request")}`,
            "from the disk's cache": use.cached_bytes > 0 && bytes(use.cached_bytes),
          }}
        />
      </div>
    </>
  );
}
