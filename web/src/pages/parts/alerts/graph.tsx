// The graph of an alerting rule's expression. The threshold is a dashed line, and firing periods are shaded.
import { useMemo, useRef } from "preact/hooks";
import type uPlot from "uplot";
import { fetchPrometheus, type Labels, type RangeResult, type Series } from "../../../api";
import { useRequest } from "../../../request";
import { formatMatcher, formatCompact } from "../../../format";
import { resolveColor, type QueryRange } from "../../../graph";
import { ErrorMessage } from "../../../components";
import { formatDuration, now, stepFor } from "../../../time";
import { coverStep } from "../../../tile";
import { navigate, pageURL } from "../../../url";
import { formatURLTime } from "../query/state";
import { Plot, type Line } from "../query/plot";
import type { AlertingRuleEntry } from "./rules";
import { splitThreshold } from "./threshold";

const hour = 3600;

/** graphRange returns a time range in seconds that also covers some time before the first alert became active. */
const graphRange = (since: number) =>
  [hour, 3 * hour, 12 * hour, 48 * hour].find(r => since === 0 || now() - since < 0.8 * r) ?? 168 * hour;

/**
 * firingQuery returns a query for the ALERTS series of a rule. It skips templated labels, because their
 * values differ between alerts.
 */
function firingQuery({ name, labels = {} }: AlertingRuleEntry, step: number): string {
  const fixed = Object.entries({ ...labels, alertname: name, alertstate: "firing" }).filter(
    ([, v]) => !v.includes("{{"),
  );
  return `count(${coverStep(`ALERTS{${fixed.map(([l, v]) => formatMatcher(l, v))}}`, step)})`;
}

/** drawOverlay returns a uPlot hook that shades the steps at which the rule fired and draws the threshold. */
function drawOverlay(fired: Series | undefined, { step }: QueryRange, bound: number | undefined) {
  return (u: uPlot) => {
    const {
      ctx,
      bbox: { left, top, width, height },
    } = u;
    const scale = devicePixelRatio;
    const color = resolveColor("var(--bad)");
    ctx.save();
    ctx.beginPath();
    ctx.rect(left, top, width, height);
    ctx.clip();
    ctx.fillStyle = ctx.strokeStyle = color;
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
      ctx.fillText(formatCompact(bound), left + 6 * scale, y + (y - top < 20 * scale ? 4 : -3) * scale);
    }
    ctx.restore();
  };
}

/**
 * colorLines gives the series of the nth alert the nth color. Series without an alert are dimmed and drawn
 * first. Matching ignores the rule's labels, because they override series labels.
 */
function colorLines(rows: Series[], alerts: Labels[], ruleLabels: Labels): Line[] {
  const lines = rows.map((row, i) => {
    const labels = Object.entries(row.metric).filter(([l]) => l !== "__name__" && !(l in ruleLabels));
    const n = alerts.findIndex(a => labels.every(([l, v]) => a[l] === v));
    return n < 0 ? { row, color: alerts.length + i, dimmed: alerts.length > 0 } : { row, color: n };
  });
  return lines.sort((a, b) => Number(b.dimmed ?? false) - Number(a.dimmed ?? false));
}

/**
 * RuleGraph graphs a rule and refreshes every 30 seconds. Dragging over a time range opens that range on
 * the Query page.
 */
export function RuleGraph({ rule }: { rule: AlertingRuleEntry }) {
  const host = useRef<HTMLElement>(null);
  const { expr, bound } = splitThreshold(rule.query);
  const range = graphRange(rule.since);

  const { data, failure, reload } = useRequest(
    async signal => {
      const step = stepFor(range, host.current!.clientWidth);
      const end = Math.floor(now() / step) * step;
      const span = { start: end - Math.floor(range / step) * step, end, step };
      const query = (query: string) =>
        fetchPrometheus<RangeResult>("query_range", { ...span, query, limit: 100 }, { signal });
      const [lines, fired] = await Promise.all([query(expr), query(firingQuery(rule, step))]);
      return { span, rows: lines.data.result, fired: fired.data.result[0], receivedAt: performance.now() };
    },
    [expr, range],
    30,
  );

  const active = JSON.stringify(rule.alerts?.map(a => a.labels) ?? []);
  const lines = useMemo(
    () => data && colorLines(data.rows, JSON.parse(active) as Labels[], rule.labels ?? {}),
    [data, active],
  );
  const underlay = useMemo(() => data && drawOverlay(data.fired, data.span, bound), [data, bound]);

  const openInQueryPage = (start: number, end: number) =>
    navigate(
      pageURL("graph", {
        "g0.expr": expr,
        "g0.range_input": formatDuration(Math.round(end - start)),
        "g0.end_input": formatURLTime(end),
        "g0.tab": 0,
      }),
    );

  return (
    <figure ref={host}>
      <ErrorMessage failure={failure} onRetry={reload} />
      {data && (
        <Plot
          lines={lines!}
          span={data.span}
          stacked={false}
          receivedAt={data.receivedAt}
          format={formatCompact}
          onSelectRange={openInQueryPage}
          underlay={underlay!}
          bound={bound}
        />
      )}
      <figcaption class="dim">
        {data && !data.rows.length && "No samples in this time range. "}
        {data?.fired && (
          <>
            <i class="key fired" />
            Firing{" "}
          </>
        )}
        {bound !== undefined && (
          <>
            <i class="key bound" />
            Threshold{" "}
          </>
        )}
      </figcaption>
    </figure>
  );
}
