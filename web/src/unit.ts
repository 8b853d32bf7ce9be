// Detection of a metric's unit from its name, and formatting of values in that unit.
import { formatBytes, formatPercent, formatCompact } from "./format";
import { formatRoughDuration, now } from "./time";

const symbols: Record<string, string> = {
  seconds: "s",
  bytes: "B",
  ratio: "%",
  percent: "%",
  celsius: "°C",
  volts: "V",
  amperes: "A",
  joules: "J",
  watts: "W",
  meters: "m",
  grams: "g",
  hertz: "Hz",
};

/**
 * unitOf returns the unit suffix of a metric name, such as "seconds". It returns "time" for a timestamp and
 * "" if there is no known unit.
 */
export function unitOf(metric: string): string {
  const words = metric.replace(/_(total|sum|count|bucket|created)$/, "").split(/[_:.]/);
  const last = words.at(-1) ?? "";
  if (last === "seconds" && /^(timestamp|time|date)$/.test(words.at(-2) ?? "") && !metric.endsWith("_total")) {
    return "time";
  }
  return Object.hasOwn(symbols, last) ? last : "";
}

/** formatSeconds formats a duration of any magnitude: 35 µs, 2.1 ms, 41 s. */
function formatSeconds(s: number): string {
  const size = Math.abs(s);
  if (size === 0) return "0 s";
  if (size < 1) return size < 1e-3 ? `${formatCompact(s * 1e6)} µs` : `${formatCompact(s * 1e3)} ms`;
  return s < 0 ? "-" + formatRoughDuration(size) : formatRoughDuration(s);
}

/**
 * formatValue formats a value in its unit. If perSecond is true, the value is a rate. A rate of seconds per
 * second is shown as a percentage.
 */
export function formatValue(v: number | null | undefined, unit = "", perSecond = false): string {
  if (v == null || !Number.isFinite(v)) return formatCompact(v);
  if (perSecond) {
    return unit === "seconds" ? formatPercent(v) : `${unit === "bytes" ? formatBytes(v) : formatCompact(v)}/s`;
  }
  switch (unit) {
    case "seconds":
      return formatSeconds(v);
    case "time":
      return v > 1e9 && v < 1e11
        ? `${formatRoughDuration(Math.abs(now() - v))} ${v > now() ? "from now" : "ago"}`
        : formatCompact(v);
    case "bytes":
      return formatBytes(v);
    case "ratio":
      return formatPercent(v);
    default:
      return unit in symbols ? `${formatCompact(v)} ${symbols[unit]}` : formatCompact(v);
  }
}
