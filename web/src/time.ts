// Parsing and formatting of times and durations. Times are in seconds since the Unix epoch unless stated otherwise.
import { formatCount } from "./format";

const units: Record<string, number> = { ms: 0.001, s: 1, m: 60, h: 3600, d: 86400, w: 604800, y: 31536000 };

/**
 * parseDuration converts a Prometheus duration such as 1h30m, or a plain number, to seconds. It returns NaN
 * for invalid input.
 */
export function parseDuration(text: string): number {
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text);
  if (!/^(\d+(ms|[smhdwy]))+$/.test(text)) return NaN;
  return [...text.matchAll(/(\d+)(ms|[smhdwy])/g)].reduce((sum, [, n, unit]) => sum + Number(n) * units[unit!]!, 0);
}

/** formatDuration formats seconds as a Prometheus duration, such as 1h30m. */
export function formatDuration(s: number): string {
  let text = "";
  let rest = Math.round(s * 1000);
  for (const unit of ["w", "d", "h", "m", "s", "ms"]) {
    const size = units[unit]! * 1000;
    const n = Math.floor(rest / size);
    if (n > 0 && !(unit === "w" && rest % size !== 0)) {
      text += n + unit;
      rest -= n * size;
    }
  }
  return text || "0s";
}

/** formatRoughDuration formats seconds rounded to a single unit: 41 s, 3 min, 5 h, 12 d. */
export function formatRoughDuration(s: number): string {
  if (s < 1) return `${Math.round(s * 1000)} ms`;
  if (s < 90) return `${s < 10 ? Number(s.toPrecision(2)) : Math.round(s)} s`;
  if (s < 5400) return `${Math.round(s / 60)} min`;
  return s < 2 * 86400 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} d`;
}

const unitNames: [string, number][] = [
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
  ["second", 1],
];

/** formatDurationInWords formats seconds rounded to the two largest units: "1 minute", "1 hour 30 minutes". */
export function formatDurationInWords(s: number): string {
  if (s < 1) return formatRoughDuration(s);
  const precision = s >= 86400 ? 3600 : s >= 3600 ? 60 : 1;
  let rest = Math.round(s / precision) * precision;
  const parts = [];
  for (const [name, size] of unitNames) {
    if (rest >= size) parts.push(formatCount(Math.floor(rest / size), name));
    rest %= size;
  }
  return parts.join(" ");
}

/** now returns the current time in seconds since the Unix epoch. */
export const now = () => Date.now() / 1000;

/** formatAgo formats a timestamp in milliseconds relative to the current time, such as "2 h ago". 0 becomes "never". */
export const formatAgo = (ms: number) =>
  ms > 0 ? `${formatRoughDuration(Math.max(0, Date.now() - ms) / 1000)} ago` : "never";

const storageKey = "utc";
let utc = localStorage.getItem(storageKey) === "1";

/** setUTC selects UTC or the browser's time zone for formatting and parsing. The choice is saved in localStorage. */
export function setUTC(on: boolean) {
  utc = on;
  localStorage.setItem(storageKey, on ? "1" : "");
}

/** timeZone returns the name of the selected time zone. */
export const timeZone = () => (utc ? "UTC" : Intl.DateTimeFormat().resolvedOptions().timeZone);

/** Formatters are cached, because creating one costs more than formatting a hundred times. */
const formatters = new Map<string, Intl.DateTimeFormat>();

/** formatTime formats a time in the selected time zone. The default format is the date and a 24-hour time. */
export function formatTime(
  time: number,
  options: Intl.DateTimeFormatOptions = { dateStyle: "medium", timeStyle: "short" },
): string {
  const key = JSON.stringify([options, utc]);
  const formatter =
    formatters.get(key) ?? new Intl.DateTimeFormat("en-GB", { ...options, ...(utc ? { timeZone: "UTC" } : {}) });
  formatters.set(key, formatter);
  return formatter.format(time * 1000);
}

/**
 * parseTime parses a time that the user typed. It returns NaN for invalid input.
 *
 * The accepted forms are now, -3h, 14:05 (the most recent occurrence), 2026-03, 2026-03-01, 2026-03-01
 * 14:05, and Unix time in seconds or milliseconds.
 */
export function parseTime(text: string): number {
  text = text.trim();
  if (text === "now") return now();
  if (/^-./.test(text)) return now() - parseDuration(text.slice(1));
  if (/^\d{9,10}(\.\d+)?$/.test(text)) return Number(text);
  if (/^\d{12,13}$/.test(text)) return Number(text) / 1000;
  const clock = /^(\d{1,2}):(\d{2})(?::(\d{2}))?$/.exec(text);
  if (clock) {
    const d = new Date();
    const [h, m, s] = [Number(clock[1]), Number(clock[2]), Number(clock[3] ?? 0)];
    if (h > 23 || m > 59 || s > 59) return NaN;
    if (utc) d.setUTCHours(h, m, s, 0);
    else d.setHours(h, m, s, 0);
    return (d.getTime() > Date.now() ? d.getTime() - 86400_000 : d.getTime()) / 1000;
  }

  const date = /^(\d{4})-(\d{2})(?:-(\d{2}))?(?:[ T](\d{2}):(\d{2})(?::(\d{2}))?)?(Z)?$/.exec(text);
  if (!date) return NaN;
  const [y, mo, d, h, mi, s] = date.slice(1, 7).map((v, i) => Number(v ?? (i === 2 ? 1 : 0))) as [
    number,
    number,
    number,
    number,
    number,
    number,
  ];

  const day = new Date(Date.UTC(y, mo - 1, d));
  if (day.getUTCMonth() !== mo - 1 || day.getUTCDate() !== d || h > 23 || mi > 59 || s > 59) return NaN;
  return (utc || date[7] ? Date.UTC(y, mo - 1, d, h, mi, s) : new Date(y, mo - 1, d, h, mi, s).getTime()) / 1000;
}

// From 1 hour on, steps must be whole hours. A range that is aligned to such a step can be read from rollups.
const steps = [
  1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400, 172800, 259200,
  604800,
];

/** stepFor returns the smallest round step, in seconds, that yields at most one point per two pixels of graph width. */
export function stepFor(range: number, width: number): number {
  const points = Math.min(11000, Math.max(30, width / 2));
  return steps.find(s => range / s <= points) ?? Math.ceil(range / points / 86400) * 86400;
}
