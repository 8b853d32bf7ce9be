// The graph of an alerting rule's expression. The threshold is a dashed line, and firing periods are shaded.
import { useMemo, useRef } from "preact/hooks";
import type uPlot from "uplot";
import { prometheus, type Labels, type Result, type Series } from "../../../api";
import { useAsk } from "../../../ask";
import { matcher, short } from "../../../format";
import { resolve, type Span } from "../../../graph";
import { Fault } from "../../../parts";
import { duration, now, stepFor } from "../../../time";
import { go, link } from "../../../url";
import { stamp } from "../query/state";
import { Plot, type Line } from "../query/plot";
import type { Watch } from "./rules";
import { threshold } from "./threshold";

const hour = 3600;

/** graphRange returns a time range in seconds that also covers some time before the first alert became active. */
const rangeOf = (since: number) => [hour, 3 * hour, 12 * hour, 48 * hour].find(r => since === 0 || now() - since < 0.8 * r) ?? 168 * hour;

/**
 * firingQuery returns a query for the ALERTS series of a rule. It skips templated labels, because their
 * values differ between alerts.
 */
function firing({ name, labels = {} }: Watch): string {
  const fixed = Object.entries({ ...labels, alertname: name, alertstate: "firing" }).filter(([, v]) => !v.includes("{{"));
  return `count(ALERTS{${fixed.map(([l, v]) => matcher(l, v))}})`;
}

/** drawOverlay returns a uPlot hook that shades the steps at which the rule fired and draws the threshold. */
function paint(fired: Series | undefined, { step }: Span, bound: number | undefined) {
  return (u: uPlot) => {
    const { ctx, bbox: { left, top, width, height } } = u, scale = devicePixelRatio, tone = resolve("var(--bad)");
    ctx.save();
    ctx.beginPath();
    ctx.rect(left, top, width, height);
    ctx.clip();
    ctx.fillStyle = ctx.strokeStyle = tone;
    ctx.globalAlpha = 0.13;
    for (const [t] of fired?.values ?? []) {
      const x = Math.round(u.valToPos(t, "x", true));
      // Round to whole pixels to avoid gaps.
      ctx.fillRect(x, top, Math.round(u.valToPos(t + step, "x", true)) - x, height);
    }
    ctx.globalAlpha = 1;
    if (bound !== undefined) {
      const y = Math.round(u.valToPos(bound, "y", true));
      ctx.lineWidth = 1.5 * scale;
      ctx.setLineDash([6 * scale, 4 * scale]);
      ctx.beginPath();
      ctx.moveTo(left, y);
      ctx.lineTo(left + width, y);
      ctx.stroke();
      ctx.font = `600 ${12 * scale}px system-ui, sans-serif`;
      ctx.textAlign = "left";
      ctx.textBaseline = y - top < 20 * scale ? "top" : "bottom";
      ctx.fillText(short(bound), left + 6 * scale, y + (y - top < 20 * scale ? 4 : -3) * scale);
    }
    ctx.restore();
  };
}

/**
 * colorLines gives the series of the nth alert the nth color. Series without an alert are dimmed and drawn
 * first. Matching ignores the rule's labels, because they override series labels.
 */
function coloured(rows: Series[], alerts: Labels[], own: Labels): Line[] {
  const lines = rows.map((row, i) => {
    const labels = Object.entries(row.metric).filter(([l]) => l !== "__name__" && !(l in own));
    const n = alerts.findIndex(a => labels.every(([l, v]) => a[l] === v));
    return n < 0 ? { row, colour: alerts.length + i, pale: alerts.length > 0 } : { row, colour: n };
  });
  return lines.sort((a, b) => Number(b.pale ?? false) - Number(a.pale ?? false));
}

/**
 * RuleGraph graphs a rule and refreshes every 30 seconds. Dragging over a time range opens that range on
 * the Query page.
 */
export function Graph({ rule }: { rule: Watch }) {
  const host = useRef<HTMLElement>(null), { expr, bound } = threshold(rule.query), range = rangeOf(rule.since);
  const { data, failure, again } = useAsk(async signal => {
    const step = stepFor(range, host.current!.clientWidth), end = Math.floor(now() / step) * step;
    const span = { start: end - Math.floor(range / step) * step, end, step };
    const query = (query: string) => prometheus<Result>("query_range", { ...span, query, limit: 100 }, { signal });
    const [lines, fired] = await Promise.all([query(expr), query(firing(rule))]);
    return { span, rows: lines.data.result, fired: fired.data.result[0], came: performance.now() };
  }, [expr, range], 30);
  const active = JSON.stringify(rule.alerts?.map(a => a.labels) ?? []);
  const lines = useMemo(() => data && coloured(data.rows, JSON.parse(active) as Labels[], rule.labels ?? {}), [data, active]);
  const under = useMemo(() => data && paint(data.fired, data.span, bound), [data, bound]);
  const look = (start: number, end: number) =>
    go(link("graph", { "g0.expr": expr, "g0.range_input": duration(Math.round(end - start)), "g0.end_input": stamp(end), "g0.tab": 0 }));
  return (
    <figure ref={host}>
      <Fault failure={failure} again={again} />
      {data && (
        <Plot lines={lines!} span={data.span} stacked={false} came={data.came} write={short} onSpan={look} under={under!} bound={bound} />
      )}
      <figcaption class="dim">
        {data && !data.rows.length && "No samples in this time range. "}
        {data?.fired && <><i class="key fired" />Firing </>}
        {bound !== undefined && <><i class="key bound" />Threshold </>}
      </figcaption>
    </figure>
  );
}
