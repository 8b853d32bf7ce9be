// Conversion of a block inventory to the rows, bars and marks of the storage timeline.
import { formatBytes, formatCount, formatExact, escapeInvisible } from "../../format";
import { formatRoughDuration, formatAgo } from "../../time";
import { stateLabels, groupByDuration, formatRange, type Block, type Inventory } from "./inventory";
import type { Mark, Row } from "./timeline";

/** blockClass returns the CSS class for a block's color. The states "waiting" and "done" share one color. */
export const blockClass = (b: Block) => (b.state === "waiting" ? "done" : b.state);
const onMember = (member?: string) => (member ? " on " + escapeInvisible(member) : "");
const describeBlock = (b: Block) =>
  `${formatRange(b)} · ${formatCount(b.series, "series", "series")}, ${formatBytes(b.bytes)} · ${stateLabels[b.state]}`;

/** oldestSample returns the timestamp of the tenant's oldest sample, or Infinity if there are no samples. */
export const oldestSample = (inventory: Inventory) =>
  Math.min(
    inventory.all.blocks ? inventory.all.min_time : Infinity,
    ...inventory.unshipped.flatMap(u => [u.memory, ...u.blocks]).map(r => r.min_time || Infinity),
  );

/** timelineBounds returns the start and end of the timeline. An open range extends to cover all data. */
export function timelineBounds(inventory: Inventory, range: { from?: number; to?: number }): [number, number] {
  const first = Math.min(oldestSample(inventory), inventory.now - 3600_000);
  const to = range.to ?? Math.max(inventory.now, (range.from ?? 0) + 1);
  return [range.from ?? Math.min(first, to - 1) - Math.max(0, to - first) / 100, to];
}

/**
 * timelineRows returns the rows that have bars between from and to: the head, local blocks, uploaded blocks
 * by duration, and replaced blocks.
 */
export function timelineRows(inventory: Inventory, from: number, to: number): Row[] {
  const rows: Row[] = [
    {
      name: "In memory",
      shortName: "Head",
      bars: inventory.unshipped
        .filter(u => u.memory.max_time > 0)
        .map(u => ({
          ...u.memory,
          id: "",
          cssClass: "memory",
          text: () => `${formatRange(u.memory)} · in memory${onMember(u.member)}, not yet in a block`,
        })),
    },
    {
      name: "Local disk",
      shortName: "Disk",
      bars: inventory.unshipped.flatMap(u =>
        u.blocks.map(b => ({
          ...b,
          id: "",
          cssClass: "memory",
          text: () => `${formatRange(b)} · ${formatBytes(b.bytes)} on disk${onMember(u.member)}, not yet uploaded`,
        })),
      ),
    },
    ...groupByDuration(inventory.blocks).map(r => ({
      name: r.name,
      shortName: r.shortName,
      bars: r.items.map(b => ({ ...b, id: b.ulid, cssClass: blockClass(b), text: () => describeBlock(b) })),
    })),
    {
      name: "Replaced",
      shortName: "Old",
      bars: inventory.removed
        .filter(r => r.replaced_by && r.objects_until > inventory.now)
        .map(r => ({
          ...r,
          id: r.replaced_by!,
          cssClass: "replaced",
          text: () =>
            `${formatRange(r)} · ${formatCount(r.total, "block")} compacted into one ${formatAgo(r.removed_at)}; ` +
            `deletion in ${formatRoughDuration((r.objects_until - inventory.now) / 1000)}`,
        })),
    },
  ];
  return rows
    .map(r => ({ ...r, bars: r.bars.filter(b => b.min_time < to && from < b.max_time) }))
    .filter(r => r.bars.length);
}

/** legend pairs each CSS class of the timeline with its label. */
export const legend = [
  ["memory", "Not yet uploaded"],
  ["done", "In the bucket"],
  ["planned", "Compaction planned"],
  ["skipped", "Skipped by compaction"],
  ["corrupt", "Corrupt"],
  ["replaced", "Replaced, pending deletion"],
  ["gap", "No samples"],
  ["lost", "Data loss"],
  ["omitted", "Blocks not shown (zoom in)"],
] as const;

/** timelineMarks returns the time ranges with gaps, lost samples, or blocks that the response omits. */
export const timelineMarks = (inventory: Inventory): Mark[] => [
  ...inventory.gaps.map(g => {
    const name = formatRoughDuration((g.max_time - g.min_time) / 1000);
    return {
      ...g,
      cssClass: "gap",
      name,
      text: () => `${formatRange(g)} · no samples for ${name} (not written, or deleted)`,
    };
  }),
  ...inventory.lost.map(l => {
    return {
      ...l,
      cssClass: "lost",
      name: "Data loss",
      text: () => `${formatRange(l)} · data loss: ${escapeInvisible(l.reason)}`,
    };
  }),
  ...(inventory.omitted
    ? [
        {
          ...inventory.omitted,
          cssClass: "omitted",
          name: `${formatExact(inventory.omitted.blocks)} older blocks`,
          text: () => "Too many blocks to show. Zoom in to see them.",
        },
      ]
    : []),
];
