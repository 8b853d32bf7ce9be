// Formatting of numbers, sizes and PromQL names, shared by all pages.
import type { Labels } from "./api";

const compactFormat = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const integerFormat = new Intl.NumberFormat("en");

/**
 * formatCompact formats a number with three significant digits and a K, M, B or T suffix. A missing value
 * becomes an en dash.
 */
export function formatCompact(v: number | null | undefined): string {
  if (v == null) return "–";
  if (!Number.isFinite(v)) return Number.isNaN(v) ? "NaN" : v > 0 ? "+Inf" : "-Inf";
  const size = Math.abs(v);
  return size !== 0 && (size < 1e-3 || size >= 1e15) ? v.toExponential(2) : compactFormat.format(v);
}

/** formatExact formats an integer with all digits and thousands separators. */
export const formatExact = (v: number) => integerFormat.format(v);

/** formatBytes formats a size in decimal units (1 kB is 1,000 bytes). */
export function formatBytes(v: number | null | undefined): string {
  if (v == null) return "–";
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let i = 0;
  for (; Math.abs(v) >= 999.5 && i < units.length - 1; i++) v /= 1000;
  return `${i && Math.abs(v) < 9.95 ? v.toFixed(1) : Math.round(v)} ${units[i]}`;
}

/** formatPercent formats a fraction as a percentage, so 0.5 becomes "50 %". */
export const formatPercent = (fraction: number) =>
  `${fraction > 0 && fraction < 0.095 ? (fraction * 100).toPrecision(1) : Math.round(fraction * 100)} %`;

/** formatCount formats a number with a singular or plural noun, such as "1 block" or "2 blocks". */
export const formatCount = (n: number, singular: string, plural = singular + "s") =>
  `${formatCompact(n)} ${n === 1 ? singular : plural}`;

const invisibleChars =
  /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202f\u2060-\u206f\ufeff\ufff9-\ufffb]/g;

/**
 * escapeInvisible replaces control characters and text direction overrides with \u{…} escapes, because
 * label values are untrusted input.
 */
export function escapeInvisible(text: string): string {
  return text.replace(invisibleChars, c => `\\u{${c.charCodeAt(0).toString(16)}}`);
}

/** escapeInvisibleJSON escapes the same characters as escapeInvisible in indented JSON. The result is valid JSON. */
export const escapeInvisibleJSON = (json: string) =>
  json.replace(invisibleChars, c => (c === "\n" ? c : `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`));

/**
 * truncateMiddle shortens text to maxLength characters. It keeps both ends, because they usually
 * distinguish similar names.
 */
export function truncateMiddle(text: string, maxLength = 40): string {
  if (text.length <= maxLength) return text;
  const tail = Math.floor((maxLength - 1) / 2);
  return text.slice(0, maxLength - 1 - tail) + "…" + text.slice(-tail);
}

const plainName = /^[a-zA-Z_:][a-zA-Z0-9_:]*$/;
const plainLabel = /^[a-zA-Z_][a-zA-Z0-9_]*$/;

/** quote returns text as a PromQL string literal. */
export const quote = (text: string) =>
  JSON.stringify(text).replace(/[\u007f-\u009f]/g, c => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** formatLabelName returns a label name for use in PromQL, quoted if necessary. */
export const formatLabelName = (label: string) => (plainLabel.test(label) ? label : quote(label));

/** formatMatcher returns a PromQL label matcher such as label="value". It quotes the label name if necessary. */
export const formatMatcher = (label: string, value: string, operator = "=") =>
  formatLabelName(label) + operator + quote(value);

/** formatSelector returns a PromQL selector. If the metric name needs quoting, the name goes inside the braces. */
export function formatSelector(metric: string, matchers: string[] = []): string {
  if (metric && !plainName.test(metric)) matchers = [quote(metric), ...matchers];
  return (
    (plainName.test(metric) ? metric : "") +
    (matchers.length || !plainName.test(metric) ? `{${matchers.join(", ")}}` : "")
  );
}

/** formatSeries formats a label set in PromQL notation. It omits the label names in without. */
export function formatSeries(labels: Labels, without: Set<string> = new Set()): string {
  const { __name__: metric = "", ...rest } = labels;
  return formatSelector(
    without.has("__name__") ? "" : metric,
    Object.keys(rest)
      .sort()
      .filter(l => !without.has(l))
      .map(l => formatMatcher(l, rest[l]!)),
  );
}
