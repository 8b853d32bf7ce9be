// Hints about a query and its result. Most hints have a button that applies a corrected query.
import type { Names } from "../../../editor";
import { useAsk } from "../../../ask";
import { exact, visible } from "../../../format";
import type { Span } from "../../../graph";
import { duration, seconds } from "../../../time";
import { editor } from "./field";
import { most, type Shown } from "./run";
import { why, type Way } from "./why";

interface Hint {
  text: string;
  name?: string;
  expr?: string;
}

/**
 * findHints derives hints from the response's warnings and infos, and from common mistakes such as graphing
 * a counter without rate().
 */
async function hints({ expr, said, span, rows, found: any }: Shown, names: Names): Promise<Hint[]> {
  const { keepLe, perSecond, selectors, split, widen } = await editor();
  const found: Hint[] = [];
  for (const remark of said) {
    const text = remark.replace(/^PromQL (info|warning): /, "");
    if (/truncated/.test(text))
      found.push({
        text: `The result is truncated to the first ${exact(most)} series.`,
        name: "Show top 20",
        expr: `topk(20, ${expr.trim()})`,
      });
    else if (/bucket label "le" is missing/.test(text) && keepLe(expr) !== expr)
      found.push({ text: "The aggregation drops the le label, which histogram_quantile() requires.", name: "Keep le", expr: keepLe(expr) });
    else found.push({ text });
  }
  if (!any) return found;
  const histograms = rows.every(r => r.histograms || r.metric.le !== undefined)
    ? new Set(rows.map(r => JSON.stringify({ ...r.metric, le: "" }))).size
    : 0;
  if (histograms > 1)
    found.push({
      text: `The result contains ${exact(histograms)} histograms.`,
      name: "Sum histograms",
      expr: rows[0]!.histograms ? `sum(${expr.trim()})` : split(expr, "le"),
    });
  const short = (window: string) => seconds(window) < span.step;
  const narrow = selectors(expr).find(s => s.window && short(s.window))?.window;
  if (narrow && span.end > span.start) {
    const step = duration(span.step);
    found.push({ text: `The ${narrow} range is shorter than the ${step} step, so samples are skipped.`, name: `Use ${step}`, expr: widen(expr, short, step) });
  }
  const plain = selectors(expr).filter(s => s.plain && s.metric);
  if (!plain.length) return found;
  const about = await names.about();
  for (const metric of new Set(plain.map(s => s.metric))) {
    const type = about[metric]?.[0]?.type;
    const part = /^(.+)_(bucket|sum|count)$/.exec(metric);
    const whole = part && about[part[1]!]?.[0]?.type;
    if (type !== "counter" && whole !== "histogram" && whole !== "summary" && (type || !/_(total|bucket)$/.test(metric)))
      continue;
    found.push({
      text: `${metric} is a counter. Its rate is usually more useful than its raw value.`,
      name: "Apply rate()",
      expr: perSecond(expr, metric, duration(Math.max(300, span.step))),
    });
  }
  return found;
}

export function Hints({ of, names, onAsk }: { of: Shown; names: Names; onAsk: (expr: string) => void }) {
  const { data } = useAsk(() => hints(of, names), [of]);
  return (
    <>
      {data?.map(({ text, name, expr }) => (
        <p key={text} class="hint">
          <span>{visible(text)}</span>
          {expr !== undefined && <button onClick={() => onAsk(expr)}>{name}</button>}
        </p>
      ))}
    </>
  );
}

/** EmptyResult explains why a query returned no data and suggests alternatives. */
export function Nothing({
  expr,
  span,
  names,
  onAsk,
  onSpan,
}: {
  expr: string;
  span: Span;
  names: Names;
  onAsk: (expr: string) => void;
  onSpan: (start: number, end: number) => void;
}) {
  const { data, failure } = useAsk(signal => why(expr, span, names, signal), [expr, span]);
  const go =
    ({ expr, span }: Way) =>
    () =>
      span ? onSpan(...span) : onAsk(expr!);
  return (
    <div class="nothing" role="status">
      <b>No data</b>
      <p>{data ? data.text.replace(/^./, c => c.toUpperCase()) : failure ? "" : "Checking the cause…"}</p>
      <p class="row">
        {data?.ways.map(way => (
          <button key={way.name} onClick={go(way)}>
            <bdi>{visible(way.name)}</bdi>
          </button>
        ))}
      </p>
    </div>
  );
}
