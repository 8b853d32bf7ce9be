// Table cells that the views of the Cardinality page share.
import { Text } from "../../../components";
import { formatCompact, formatExact, formatPercent } from "../../../format";
import type { Change, LastQuery } from "./data";

/** Share shows a series count, and its fraction of a total as a bar. */
export function Share({ series, total }: { series: number; total: number }) {
  const fraction = total ? Math.min(1, series / total) : 0;
  return (
    <span class="fraction" style={{ "--part": fraction }} title={`${formatExact(series)} series`}>
      {formatCompact(series)} <span class="dim">{formatPercent(fraction)}</span>
    </span>
  );
}

/** increase returns the change of one count. It returns 0 if there is no earlier data to compare with. */
export const increase = (change: Change | undefined, name: string) =>
  change?.before.size ? (change.now.get(name) ?? 0) - (change.before.get(name) ?? 0) : 0;

/** Increase shows the change of one count. It highlights new names and large increases. */
export function Increase({ change, name }: { change: Change | undefined; name: string }) {
  const delta = increase(change, name);
  if (!change?.before.size) return <span class="dim">–</span>;
  if (!delta) return <span class="dim">0</span>;

  const before = change.before.get(name) ?? 0;
  const ratio = Math.abs(delta) / before;
  const level = delta < 0 ? "" : ratio >= 0.9 ? "bad" : ratio >= 0.3 ? "warn" : "";
  return (
    <span class={level} title={`${formatExact(before)} → ${formatExact(before + delta)}`}>
      {delta > 0 ? "+" : "−"}
      {formatCompact(Math.abs(delta))} <small>{before ? formatPercent(ratio) : "new"}</small>
    </span>
  );
}

/** LastQueried shows the day of the last query, and the dashboard, rule or credential that sent it. */
export function LastQueried({ use: { last_queried: day, queried_by: by } }: { use: LastQuery }) {
  if (!day) return <span class="warn">Not queried</span>;
  return (
    <>
      {day === new Date().toISOString().slice(0, 10) ? "Today" : day}
      {by && (
        <span class="dim">
          {" "}
          by {by.kind} <Text maxLength={32}>{by.name}</Text>
        </span>
      )}
    </>
  );
}
