// Hints about a query and its result. Most hints have a button that applies a corrected query.
import type { CompletionSource } from "../../../editor";
import { useRequest } from "../../../request";
import { formatExact, escapeInvisible } from "../../../format";
import type { QueryRange } from "../../../graph";
import { formatDuration, parseDuration } from "../../../time";
import { loadEditor } from "./field";
import { maxSeries, type QueryResult } from "./run";
import { diagnose, type Suggestion } from "./diagnose";

interface Hint {
  text: string;
  name?: string;
  expr?: string;
}

/**
 * findHints derives hints from the response's warnings and infos, and from common mistakes such as graphing
 * a counter without rate().
 */
async function findHints(
  { expr, annotations, span, rows, hasData }: QueryResult,
  names: CompletionSource,
): Promise<Hint[]> {
  const { keepLe, wrapInRate, selectors, groupBy, widenWindows } = await loadEditor();
  const hints: Hint[] = [];
  for (const annotation of annotations) {
    const text = annotation.replace(/^PromQL (info|warning): /, "");
    if (/truncated/.test(text))
      hints.push({
        text: `The result is truncated to the first ${formatExact(maxSeries)} series.`,
        name: "Show top 20",
        expr: `topk(20, ${expr.trim()})`,
      });
    else if (/bucket label "le" is missing/.test(text) && keepLe(expr) !== expr)
      hints.push({
        text: "The aggregation drops the le label, which histogram_quantile() requires.",
        name: "Keep le",
        expr: keepLe(expr),
      });
    else hints.push({ text });
  }

  if (!hasData) return hints;
  const histograms = rows.every(r => r.histograms || r.metric.le !== undefined)
    ? new Set(rows.map(r => JSON.stringify({ ...r.metric, le: "" }))).size
    : 0;
  if (histograms > 1) {
    hints.push({
      text: `The result contains ${formatExact(histograms)} histograms.`,
      name: "Sum histograms",
      expr: rows[0]!.histograms ? `sum(${expr.trim()})` : groupBy(expr, "le"),
    });
  }

  const isTooShort = (window: string) => parseDuration(window) < span.step;
  const shortWindow = selectors(expr).find(s => s.window && isTooShort(s.window))?.window;
  if (shortWindow && span.end > span.start) {
    const step = formatDuration(span.step);
    hints.push({
      text: `The ${shortWindow} range is shorter than the ${step} step, so samples are skipped.`,
      name: `Use ${step}`,
      expr: widenWindows(expr, isTooShort, step),
    });
  }

  const plain = selectors(expr).filter(s => s.plain && s.metric);
  if (!plain.length) return hints;
  const metadata = await names.metadata();
  for (const metric of new Set(plain.map(s => s.metric))) {
    const type = metadata[metric]?.[0]?.type;
    const suffixMatch = /^(.+)_(bucket|sum|count)$/.exec(metric);
    const familyType = suffixMatch && metadata[suffixMatch[1]!]?.[0]?.type;
    const declaredCounter = type === "counter" || familyType === "histogram" || familyType === "summary";
    const namedLikeCounter = !type && /_(total|bucket)$/.test(metric);
    if (!declaredCounter && !namedLikeCounter) continue;

    hints.push({
      text: `${metric} is a counter. Its rate is usually more useful than its raw value.`,
      name: "Apply rate()",
      expr: wrapInRate(expr, metric, formatDuration(Math.max(300, span.step))),
    });
  }
  return hints;
}

export function Hints({
  result,
  names,
  onRun,
}: {
  result: QueryResult;
  names: CompletionSource;
  onRun: (expr: string) => void;
}) {
  const { data } = useRequest(() => findHints(result, names), [result]);
  return (
    <>
      {data?.map(({ text, name, expr }) => (
        <p key={text} class="hint">
          <span>{escapeInvisible(text)}</span>
          {expr !== undefined && <button onClick={() => onRun(expr)}>{name}</button>}
        </p>
      ))}
    </>
  );
}

/** EmptyResult explains why a query returned no data and suggests alternatives. */
export function EmptyResult({
  expr,
  span,
  names,
  onRun,
  onSelectRange,
}: {
  expr: string;
  span: QueryRange;
  names: CompletionSource;
  onRun: (expr: string) => void;
  onSelectRange: (start: number, end: number) => void;
}) {
  const { data, failure } = useRequest(signal => diagnose(expr, span, names, signal), [expr, span]);
  const apply =
    ({ expr, span }: Suggestion) =>
    () =>
      span ? onSelectRange(...span) : onRun(expr!);
  return (
    <div class="empty-result" role="status">
      <b>No data</b>
      <p>{data ? data.text.replace(/^./, c => c.toUpperCase()) : failure ? "" : "Checking the cause…"}</p>
      <p class="row">
        {data?.suggestions.map(suggestion => (
          <button key={suggestion.name} onClick={apply(suggestion)}>
            <bdi>{escapeInvisible(suggestion.name)}</bdi>
          </button>
        ))}
      </p>
    </div>
  );
}
