// How numbers, sizes and names are written, on every page alike.
import type { Labels } from "./api";

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const whole = new Intl.NumberFormat("en");

/** short writes a number with three digits and K, M, B or T; an en dash for none. */
export function short(v: number | null | undefined): string {
  if (v == null) return "–";
  if (!Number.isFinite(v)) return Number.isNaN(v) ? "NaN" : v > 0 ? "+Inf" : "-Inf";
  const size = Math.abs(v);
  return size !== 0 && (size < 1e-3 || size >= 1e15) ? v.toExponential(2) : compact.format(v);
}

/** exact writes a whole number with all its digits. */
export const exact = (v: number) => whole.format(v);

/** bytes writes a size, in powers of 1,000 as disks and bills have it. */
export function bytes(v: number | null | undefined): string {
  if (v == null) return "–";
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let i = 0;
  for (; Math.abs(v) >= 999.5 && i < units.length - 1; i++) v /= 1000;
  return `${i && Math.abs(v) < 9.95 ? v.toFixed(1) : Math.round(v)} ${units[i]}`;
}

/** percent writes a share of 1. */
export const percent = (share: number) => `${share > 0 && share < 0.095 ? (share * 100).toPrecision(1) : Math.round(share * 100)} %`;

/** count writes "1 series", "2 blocks": the plural only where it differs. */
export const count = (n: number, one: string, many = one + "s") => `${short(n)} ${n === 1 ? one : many}`;

const hidden = /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202f\u2060-\u206f\ufeff\ufff9-\ufffb]/g;

/** visible shows control characters and those that change the direction of text as \u{…}: anybody may write a label's value. */
export function visible(text: string): string {
  return text.replace(hidden, c => `\\u{${c.charCodeAt(0).toString(16)}}`);
}

/** visibleJSON escapes the same characters as visible in indented JSON. The result is valid JSON. */
export const visibleJSON = (json: string) =>
  json.replace(hidden, c => (c === "\n" ? c : `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`));

/** middle shortens a long name in its middle: its ends say most. */
export function middle(text: string, most = 40): string {
  if (text.length <= most) return text;
  const tail = Math.floor((most - 1) / 2);
  return text.slice(0, most - 1 - tail) + "…" + text.slice(-tail);
}

const plainName = /^[a-zA-Z_:][a-zA-Z0-9_:]*$/, plainLabel = /^[a-zA-Z_][a-zA-Z0-9_]*$/;

/** quote writes a string as PromQL takes it. */
export const quote = (text: string) => JSON.stringify(text).replace(/[\u007f-\u009f]/g, c => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** labelName writes the name of a label as PromQL takes it. */
export const labelName = (label: string) => (plainLabel.test(label) ? label : quote(label));

/** matcher writes label="value", with a label of any name. */
export const matcher = (label: string, value: string, operator = "=") => labelName(label) + operator + quote(value);

/** selector writes a metric with matchers as PromQL takes it, whatever the name is made of. */
export function selector(metric: string, matchers: string[] = []): string {
  if (metric && !plainName.test(metric)) matchers = [quote(metric), ...matchers];
  return (plainName.test(metric) ? metric : "") + (matchers.length || !plainName.test(metric) ? `{${matchers.join(", ")}}` : "");
}

/** seriesName writes the labels of a series as PromQL does, without those that are left out. */
export function seriesName(labels: Labels, without: Set<string> = new Set()): string {
  const { __name__: metric = "", ...rest } = labels;
  return selector(without.has("__name__") ? "" : metric, Object.keys(rest).sort().filter(l => !without.has(l)).map(l => matcher(l, rest[l]!)));
}
