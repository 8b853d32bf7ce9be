// Conversion of a block inventory to the rows, bars and marks of the storage timeline.
import { bytes, count, exact, visible } from "../../format";
import { about, ago } from "../../time";
import { fates, rowsOf, times, type Block, type Inventory } from "./inventory";
import type { Mark, Row } from "./timeline";

/** blockClass returns the CSS class for a block's color. The states "waiting" and "done" share one color. */
export const look = (b: Block) => (b.state === "waiting" ? "done" : b.state);
const aside = (b: Block) => `${times(b)} · ${count(b.series, "series", "series")}, ${bytes(b.bytes)} · ${fates[b.state]}`;

/** oldestSample returns the timestamp of the tenant's oldest sample, or Infinity if there are no samples. */
export const oldest = (v: Inventory) =>
  Math.min(
    v.all.blocks ? v.all.min_time : Infinity,
    ...v.unshipped.flatMap(u => [u.memory, ...u.blocks]).map(r => r.min_time || Infinity),
  );

/** timelineBounds returns the start and end of the timeline. An open range extends to cover all data. */
export function ends(v: Inventory, range: { from?: number; to?: number }): [number, number] {
  const first = Math.min(oldest(v), v.now - 3600_000),
    to = range.to ?? Math.max(v.now, (range.from ?? 0) + 1);
  return [range.from ?? Math.min(first, to - 1) - Math.max(0, to - first) / 100, to];
}

/**
 * timelineRows returns the rows that have bars between from and to: the head, local blocks, uploaded blocks
 * by duration, and replaced blocks.
 */
export function rows(v: Inventory, from: number, to: number): Row[] {
  const found: Row[] = [
    {
      name: "In memory",
      brief: "Head",
      bars: v.unshipped
        .filter(u => u.memory.max_time > 0)
        .map(u => ({
          ...u.memory,
          id: "",
          look: "memory",
          text: () => `${times(u.memory)} · in memory${u.member ? " on " + visible(u.member) : ""}, not yet in a block`,
        })),
    },
    {
      name: "Local disk",
      brief: "Disk",
      bars: v.unshipped.flatMap(u =>
        u.blocks.map(b => ({
          ...b,
          id: "",
          look: "memory",
          text: () =>
            `${times(b)} · ${bytes(b.bytes)} on local disk${u.member ? " of " + visible(u.member) : ""}, not yet uploaded`,
        })),
      ),
    },
    ...rowsOf(v.blocks).map(r => ({
      name: r.name,
      brief: r.brief,
      bars: r.of.map(b => ({ ...b, id: b.ulid, look: look(b), text: () => aside(b) })),
    })),
    {
      name: "Replaced",
      brief: "Old",
      bars: v.removed
        .filter(r => r.replaced_by && r.objects_until > v.now)
        .map(r => ({
          ...r,
          id: r.replaced_by!,
          look: "replaced",
          text: () =>
            `${times(r)} · ${count(r.total, "block")} compacted into one ${ago(r.removed_at)}; ` +
            `deletion in ${about((r.objects_until - v.now) / 1000)}`,
        })),
    },
  ];
  return found.map(r => ({ ...r, bars: r.bars.filter(b => b.min_time < to && from < b.max_time) })).filter(r => r.bars.length);
}

/** legend pairs each CSS class of the timeline with its label. */
export const legend = [
  ["memory", "Not yet uploaded"],
  ["done", "In the bucket"],
  ["planned", "Compaction planned"],
  ["left_alone", "Skipped by compaction"],
  ["damaged", "Corrupt"],
  ["replaced", "Replaced, pending deletion"],
  ["gap", "No samples"],
  ["lost", "Data loss"],
  ["omitted", "Blocks not shown (zoom in)"],
] as const;

/** timelineMarks returns the time ranges with gaps, lost samples, or blocks that the response omits. */
export const marks = (v: Inventory): Mark[] => [
  ...v.gaps.map(g => {
    const name = about((g.max_time - g.min_time) / 1000);
    return { ...g, look: "gap", name, text: () => `${times(g)} · no samples for ${name} (not written, or deleted)` };
  }),
  ...v.lost.map(l => {
    return { ...l, look: "lost", name: "Data loss", text: () => `${times(l)} · data loss: ${visible(l.reason)}` };
  }),
  ...(v.omitted
    ? [
        {
          ...v.omitted,
          look: "omitted",
          name: `${exact(v.omitted.blocks)} older blocks`,
          text: () => "Too many blocks to show. Zoom in to see them.",
        },
      ]
    : []),
];
