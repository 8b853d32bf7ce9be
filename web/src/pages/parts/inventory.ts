// Types and formatting helpers for the response of api/v1/blocks. Times are in milliseconds since the Unix epoch.
import { formatTime, formatDurationInWords, parseTime } from "../../time";

export interface Range {
  min_time: number;
  max_time: number;
}

/** BlockState is the compaction state of a block. */
export type BlockState = "done" | "waiting" | "planned" | "skipped" | "corrupt";

export interface Block extends Range {
  ulid: string;
  state: BlockState;
  reason: string;
  job?: string;
  by?: number;
  level: number;
  series: number;
  samples: number;
  bytes: number;
  packed?: boolean;
  sources: number;
  writer?: string;
  added_at: number;
  deletions?: number;
  expires_at?: number;
  series_expire_at?: number;
  out_of_order?: boolean;
  labels?: Record<string, string>;
  shard?: string;
}

export interface Job extends Range {
  id: string;
  kind: string;
  reason: string;
  inputs: number;
  bytes: number;
  failures?: number;
  retry_at?: number;
  last_error?: string;
}

export interface RunningJob extends Job {
  started_at: number;
  progress: { phase: string; bytes_total: number; bytes_read: number };
}

export interface Removal extends Range {
  removed_at: number;
  objects_until: number;
  replaced_by?: string;
  dropped?: boolean;
  total: number;
}

export interface LocalBlock extends Range {
  ulid: string;
  series: number;
  samples: number;
  bytes: number;
  reason?: string;
}

export interface Inventory {
  tenant: string;
  now: number;
  all: Range & { blocks: number; samples: number; bytes: number };
  /** packing is missing if the tenant does not use packing. */
  packing?: {
    blocks: number;
    bytes: number;
    unpacked_bytes: number;
    blocks_to_pack: number;
    blocks_to_unpack: number;
  };
  lost: (Range & { reason: string })[];
  warnings: string[];
  compared: boolean;
  retention_ms: number;
  retention_rules?: { match: string; keep_ms: number }[];
  retention_grace_period_ms: number;
  deleting?: boolean;
  blocks: Block[];
  omitted?: Range & { blocks: number };
  /** The rollup of each week, newest first. bytes is 0 if the week has no rollup. */
  weeks?: (Range & { state: "done" | "ready" | "open" | "held"; reason: string; bytes: number })[];
  running: RunningJob[];
  jobs: Job[];
  jobs_total: number;
  removed: Removal[];
  unshipped: { member?: string; memory: Range; series: number; blocks: LocalBlock[]; corrupt: LocalBlock[] }[];
  gaps: Range[];
  missing: { member: string; zone?: string; reason: string }[];
}

/**
 * stateLabels holds the display name of each block state. "done" and "waiting" share a name, because
 * neither needs attention.
 */
export const stateLabels: Record<BlockState, string> = {
  done: "OK",
  waiting: "OK",
  planned: "Compaction planned",
  skipped: "Skipped",
  corrupt: "Corrupt",
};

const [hour, day] = [3600_000, 86400_000];

/** formatBlockDuration formats the length of a block's time range. */
export const formatBlockDuration = ({ min_time, max_time }: Range) =>
  formatDurationInWords((max_time - min_time) / 1000);

/**
 * formatRange formats a time range, and prints the date only once if the range is within one day. An end at
 * midnight belongs to the preceding day.
 */
export function formatRange({ min_time, max_time }: Range): string {
  const date = (t: number) => formatTime(t / 1000, { day: "numeric", month: "short", year: "numeric" });
  const clock = (t: number) => formatTime(t / 1000, { hour: "2-digit", minute: "2-digit" });
  const [from, to] = [date(min_time), date(max_time - 1)];
  const wholeDays = clock(min_time) === "00:00" && clock(max_time) === "00:00" && max_time - min_time > hour;
  if (wholeDays) return from === to ? from : `${from} – ${to}`;
  return from === to
    ? `${from}, ${clock(min_time)} – ${clock(max_time)}`
    : `${from}, ${clock(min_time)} – ${to}, ${clock(max_time)}`;
}

/**
 * parseRange parses a time range such as 2026-03, -7d or 2026-03-01..2026-03-15. An open end is undefined.
 * It returns null for invalid input.
 */
export function parseRange(text: string): { from?: number; to?: number } | null {
  const toMillis = (t: number) => (Number.isNaN(t) ? undefined : Math.round(t * 1000));
  const [first = "", last] = text.split("..").map(t => t.trim());
  if (!text.trim()) return {};

  if (last !== undefined) {
    const from = toMillis(parseTime(first));
    const to = toMillis(parseTime(last));
    if ((from === undefined && first) || (to === undefined && last) || from! >= to!) return null;
    return { ...(from === undefined ? {} : { from }), ...(to === undefined ? {} : { to }) };
  }

  const date = /^(\d{4})(?:-(\d{2}))?(?:-(\d{2}))?$/.exec(first);
  const from = toMillis(parseTime(date ? `${date[1]}-${date[2] ?? "01"}-${date[3] ?? "01"}` : first));
  if (from === undefined || !date) return from === undefined ? null : { from };
  const [y, m, d] = [Number(date[1]), Number(date[2] ?? 1), Number(date[3] ?? 1)];
  const next = date[3] ? Date.UTC(y, m - 1, d + 1) : date[2] ? Date.UTC(y, m, 1) : Date.UTC(y + 1, 0, 1);
  return { from, to: toMillis(parseTime(new Date(next).toISOString().slice(0, 10)))! };
}

/** encodeRange formats a range in UTC, in the syntax that parseRange accepts. */
export const encodeRange = (from: number, to: number) =>
  [from, to].map(t => new Date(t).toISOString().slice(0, 16) + "Z").join("..");

/** Row is a row of the timeline. */
export interface Row<T extends Range> {
  name: string;
  /** shortName replaces name on narrow screens. */
  shortName: string;
  items: T[];
}

/** groupByDuration divides blocks into timeline rows by the length of their time range. */
export function groupByDuration(blocks: Block[]): Row<Block>[] {
  const lengths: [string, string, number][] = [
    ["≤ 2 hours", "≤ 2 h", 2 * hour],
    ["< 1 day", "< 1 d", day - 1],
    ["1 day", "1 d", day],
    ["> 1 day", "> 1 d", Infinity],
  ];
  let minDuration = 0;
  return lengths
    .map(([name, shortName, maxDuration]) => {
      const items = blocks.filter(
        b =>
          (b.max_time - b.min_time > minDuration && b.max_time - b.min_time <= maxDuration) ||
          (!minDuration && b.max_time === b.min_time),
      );
      minDuration = maxDuration;
      return { name, shortName, items };
    })
    .filter(r => r.items.length);
}
