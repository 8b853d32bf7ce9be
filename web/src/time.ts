// Times and durations, as people type and read them. Times are seconds since the epoch unless a name says ms.
import { count } from "./format";

const units: Record<string, number> = { ms: 0.001, s: 1, m: 60, h: 3600, d: 86400, w: 604800, y: 31536000 };

/** seconds reads a duration of Prometheus, such as 1h30m, or a number of seconds; NaN when it is none. */
export function seconds(text: string): number {
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text);
  if (!/^(\d+(ms|[smhdwy]))+$/.test(text)) return NaN;
  return [...text.matchAll(/(\d+)(ms|[smhdwy])/g)].reduce((sum, [, n, unit]) => sum + Number(n) * units[unit!]!, 0);
}

/** duration writes seconds as Prometheus does, such as 1h30m. */
export function duration(s: number): string {
  let text = "", rest = Math.round(s * 1000);
  for (const unit of ["w", "d", "h", "m", "s", "ms"]) {
    const size = units[unit]! * 1000, n = Math.floor(rest / size);
    if (n > 0 && !(unit === "w" && rest % size !== 0)) {
      text += n + unit;
      rest -= n * size;
    }
  }
  return text || "0s";
}

/** about writes a duration with its largest unit only: 41 s, 3 min, 5 h, 12 d. */
export function about(s: number): string {
  if (s < 1) return `${Math.round(s * 1000)} ms`;
  if (s < 90) return `${s < 10 ? Number(s.toPrecision(2)) : Math.round(s)} s`;
  if (s < 5400) return `${Math.round(s / 60)} min`;
  return s < 2 * 86400 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} d`;
}

const unitNames: [string, number][] = [["day", 86400], ["hour", 3600], ["minute", 60], ["second", 1]];

/** inWords formats a duration in seconds, rounded to its two largest units: "1 minute", "1 hour 30 minutes". */
export function inWords(s: number): string {
  if (s < 1) return about(s);
  const precision = s >= 86400 ? 3600 : s >= 3600 ? 60 : 1;
  let rest = Math.round(s / precision) * precision;
  const parts = [];
  for (const [name, size] of unitNames) {
    if (rest >= size) parts.push(count(Math.floor(rest / size), name));
    rest %= size;
  }
  return parts.join(" ");
}

/** now is the time in seconds. */
export const now = () => Date.now() / 1000;

/** ago writes how long ago a time in ms was. */
export const ago = (ms: number) => (ms > 0 ? `${about(Math.max(0, Date.now() - ms) / 1000)} ago` : "never");

const stored = "utc";
let utc = localStorage.getItem(stored) === "1";

/** setUTC chooses between UTC and the browser's zone for all that is written from now on, in this browser. */
export function setUTC(on: boolean) {
  utc = on;
  localStorage.setItem(stored, on ? "1" : "");
}

/** zone names the time zone that times are written in. */
export const zone = () => (utc ? "UTC" : Intl.DateTimeFormat().resolvedOptions().timeZone);

const writers = new Map<string, Intl.DateTimeFormat>(); // making one takes longer than writing a hundred times

/** at writes a time in seconds: by default date and time, 24 hours. */
export function at(time: number, how: Intl.DateTimeFormatOptions = { dateStyle: "medium", timeStyle: "short" }): string {
  const key = JSON.stringify([how, utc]), writer = writers.get(key) ?? new Intl.DateTimeFormat("en-GB", { ...how, ...(utc ? { timeZone: "UTC" } : {}) });
  writers.set(key, writer);
  return writer.format(time * 1000);
}

/**
 * moment reads a time as people type it: 14:05 (the last one), -3h, 2026-03, 2026-03-01, 2026-03-01 14:05, Unix seconds or ms, now;
 * NaN when it is none.
 */
export function moment(text: string): number {
  text = text.trim();
  if (text === "now") return now();
  if (/^-./.test(text)) return now() - seconds(text.slice(1));
  if (/^\d{9,10}(\.\d+)?$/.test(text)) return Number(text);
  if (/^\d{12,13}$/.test(text)) return Number(text) / 1000;
  const clock = /^(\d{1,2}):(\d{2})(?::(\d{2}))?$/.exec(text);
  if (clock) {
    const d = new Date(), [h, m, s] = [Number(clock[1]), Number(clock[2]), Number(clock[3] ?? 0)];
    if (h > 23 || m > 59 || s > 59) return NaN;
    if (utc) d.setUTCHours(h, m, s, 0);
    else d.setHours(h, m, s, 0);
    return (d.getTime() > Date.now() ? d.getTime() - 86400_000 : d.getTime()) / 1000;
  }
  const date = /^(\d{4})-(\d{2})(?:-(\d{2}))?(?:[ T](\d{2}):(\d{2})(?::(\d{2}))?)?(Z)?$/.exec(text);
  if (!date) return NaN;
  const [y, mo, d, h, mi, s] = date.slice(1, 7).map((v, i) => Number(v ?? (i === 2 ? 1 : 0))) as [number, number, number, number, number, number];
  const day = new Date(Date.UTC(y, mo - 1, d));
  if (day.getUTCMonth() !== mo - 1 || day.getUTCDate() !== d || h > 23 || mi > 59 || s > 59) return NaN;
  return (utc || date[7] ? Date.UTC(y, mo - 1, d, h, mi, s) : new Date(y, mo - 1, d, h, mi, s).getTime()) / 1000;
}

const steps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400, 172800, 604800];

/** stepFor returns the smallest round step, in seconds, that gives no more points than every second pixel of a graph has room for. */
export function stepFor(range: number, width: number): number {
  const points = Math.min(11000, Math.max(30, width / 2));
  return steps.find(s => range / s <= points) ?? Math.ceil(range / points / 86400) * 86400;
}
