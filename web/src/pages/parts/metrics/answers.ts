// The answers to the tiles' queries.
import { prometheus, type Result } from "../../../api";
import type { Span } from "../../../graph";
import { tileExpression, type Kind, type Metric } from "../../../tile";
import type { Paints } from "./paints";
import { draw, type Drawing } from "./spark";
import type { Turns } from "./turns";

/** costly is from how many series on a metric is not read unless somebody wants it. */
export const costly = 1000;

/** Setting is what all tiles of a page share. */
export interface Setting {
  span: Span;
  where: Record<string, string>;
  tenant?: string | undefined;
  turns: Turns;
  paint: Paints;
  /** drawn keeps answers for tiles that come into view again. */
  drawn: Map<string, Shown>;
  /** mark is a part of the time that is looked at, from and to. */
  mark?: [number, number] | undefined;
}

/** Shown is an answer with what the metric turned out to be. */
export type Shown = Drawing & { kind: Kind };

/** keyOf names an answer, whenever it was given. */
export const keyOf = (metric: Metric, { tenant, where, span }: Setting) =>
  JSON.stringify([tenant, metric.name, where, span.end - span.start]);

/** ask gets a metric's answer, and keeps it. A gauge may turn out to be a native histogram: then its own query follows. */
export async function ask(metric: Metric, setting: Setting, signal: AbortSignal): Promise<Shown> {
  const { span, where, tenant, turns, drawn } = setting;
  const key = keyOf(metric, setting);
  const run = (m: Metric) =>
    turns.run(
      () =>
        prometheus<Result>(
          "query_range",
          {
            query: tileExpression(m, where, span.step),
            start: span.start,
            end: span.end,
            step: span.step,
          },
          { signal, ...(tenant === undefined ? {} : { tenant }) },
        ),
      signal,
    );
  let { kind } = metric;
  let { data } = await run(metric);
  if (kind !== "native" && data.result.some(row => row.histograms)) {
    kind = "native";
    ({ data } = await run({ ...metric, kind }));
  }
  const shown = { ...draw(kind, data, span), kind };
  drawn.delete(key);
  drawn.set(key, shown);
  if (drawn.size > 600) drawn.delete(drawn.keys().next().value!);
  return shown;
}
