// The table of a tenant's limits and their usage.
import { UsageBar } from "../../components";
import { formatBytes, formatCompact, formatPercent } from "../../format";
import { formatDuration } from "../../time";
import type { TenantUsage } from "./tenant";

/** Limits is the response of api/v1/user_limits. */
export type Limits = Record<string, number>;

/** row renders one limit. It renders nothing while the limit is unknown, which differs from "None". */
function row(
  label: string,
  setting: string,
  limit: number | undefined,
  { used, format = formatCompact, zero = "None" }: RowOptions = {},
) {
  if (limit === undefined) return null;
  const fraction = used !== undefined && limit > 0 ? used / limit : undefined;
  return (
    <tr>
      <th scope="row">
        {label} <code class="setting">{setting.split(/(?<=_)/).flatMap(word => [word, <wbr />])}</code>
      </th>
      <td title={fraction === undefined ? undefined : `${formatPercent(fraction)} of the limit`}>
        {used !== undefined && format(used)}
        {fraction !== undefined && <UsageBar fraction={fraction} />}
      </td>
      <td>{limit ? format(limit) : <span class="dim">{zero}</span>}</td>
    </tr>
  );
}

interface RowOptions {
  used?: number | undefined;
  format?: (n: number) => string;
  /** zero is the meaning of the limit 0. */
  zero?: string;
}

interface LimitsTableProps {
  usage: TenantUsage;
  limits: Limits | undefined;
  deletions: number | undefined;
}

export function LimitsTable({ usage: t, limits: l = {}, deletions }: LimitsTableProps) {
  const uses = Object.entries(t.memory?.uses ?? {})
    .sort(([, a], [, b]) => b - a)
    .map(([use, bytes]) => `${use.replace("_", " ")} ${formatBytes(bytes)}`);
  return (
    <>
      <table class="limits">
        <thead>
          <tr>
            <th>Setting</th>
            <th>Usage</th>
            <th>Limit</th>
          </tr>
        </thead>
        <tbody>
          {row("Active series", "max_global_series_per_user", t.max_series, { used: t.active_series })}
          {row("Samples per second", "ingestion_rate", t.ingestion_rate, { used: t.samples_per_second })}
          {row("Memory", "max_memory_bytes", t.memory?.limit_bytes, { used: t.memory?.bytes, format: formatBytes })}
          {row("Series deletions", "max_deletions", l.max_deletions, { used: deletions })}
          {row("Retention", "retention_period", l.compactor_blocks_retention_period_seconds, {
            format: formatDuration,
            zero: "Forever",
          })}
          {row("Retention rules", "retention_by_selector", l.retention_by_selector_rules)}
          {row("Series per query", "max_fetched_series_per_query", l.max_fetched_series_per_query)}
          {row("Chunk bytes per query", "max_fetched_chunk_bytes_per_query", l.max_fetched_chunk_bytes_per_query, {
            format: formatBytes,
          })}
          {row("Labels per series", "max_label_names_per_series", l.max_label_names_per_series)}
          {row("Out-of-order window", "out_of_order_time_window", l.out_of_order_time_window_seconds, {
            format: formatDuration,
            zero: "0s",
          })}
        </tbody>
      </table>
      {uses.length > 0 && (
        <p class="dim">
          Memory{t.memory?.instance && ` on ${t.memory.instance}`}: {uses.join(" · ")}
        </p>
      )}
    </>
  );
}
