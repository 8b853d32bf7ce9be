// Diagnosis of empty query results. It runs only after an empty result, and requests only counts, timestamps and names.
import type { CompletionSource, Selector } from "../../../editor";
import { parseValue, fetchPrometheus, type Series } from "../../../api";
import { formatCount, formatMatcher, escapeInvisible } from "../../../format";
import type { QueryRange } from "../../../graph";
import { formatTime, formatDuration, now, parseDuration } from "../../../time";
import { loadEditor } from "./field";
import type { Sample } from "./run";

/** Suggestion is an alternative query or time range that may return data. */
export interface Suggestion {
  name: string;
  expr?: string;
  span?: [number, number];
}

/** Diagnosis explains an empty result. text starts in lower case, because it may be embedded in another sentence. */
export interface Diagnosis {
  text: string;
  suggestions: Suggestion[];
}

interface Context {
  span: QueryRange;
  names: CompletionSource;
  signal: AbortSignal;
}

const day = 86400;
const points = 30;

/** queryValue runs an instant query and returns the value of the first series. */
async function queryValue(query: string, time: number, { signal }: Context): Promise<number | undefined> {
  const { data } = await fetchPrometheus<{ result: Sample[] }>("query", { query, time }, { signal });
  return data.result[0]?.value && parseValue(data.result[0].value[1]);
}

/** maxSeriesCount returns the highest number of series that a query returns at about 30 points of the time range. */
async function maxSeriesCount(query: string, context: Context): Promise<number> {
  const { start, end } = context.span;
  const counted = `count(${query})`;
  if (start === end) return (await queryValue(counted, end, context)) ?? 0;
  const step = Math.max(1, Math.ceil((end - start) / points));
  const { data } = await fetchPrometheus<{ result: Series[] }>(
    "query_range",
    { query: counted, start, end, step },
    { signal: context.signal },
  );
  return Math.max(0, ...(data.result[0]?.values ?? []).map(([, v]) => parseValue(v)));
}

/** diagnose checks the likely causes of an empty result in order, and returns the first that applies. */
export async function diagnose(
  expr: string,
  span: QueryRange,
  names: CompletionSource,
  signal: AbortSignal,
): Promise<Diagnosis> {
  const { selectors, binaryOperands } = await loadEditor();
  const context = { span, names, signal };
  const operands = binaryOperands(expr);
  if (operands && selectors(operands.left).length) return diagnoseBinary(expr, operands, context);
  const all = selectors(expr);
  for (const s of all) {
    const diagnosis =
      (await diagnoseMetricName(expr, s, context)) ??
      (await diagnoseMatchers(expr, s, context)) ??
      (await diagnoseSamples(expr, s, context));
    if (diagnosis) return diagnosis;
  }

  return {
    text: "the selectors match series, but the expression returns none.",
    suggestions: all.slice(0, 3).map(s => ({ name: s.text, expr: s.text })),
  };
}

type Operands = { left: string; operator: string; right: string };

/** diagnoseBinary checks both operands of a binary operator. If one is empty, it diagnoses that operand. */
async function diagnoseBinary(expr: string, { left, operator, right }: Operands, context: Context): Promise<Diagnosis> {
  const rightIsScalar = !(await loadEditor()).selectors(right).length;
  const [l, r] = await Promise.all([maxSeriesCount(left, context), rightIsScalar ? 1 : maxSeriesCount(right, context)]);
  if (l && r && /^(==|!=|<|>|<=|>=)$/.test(operator)) {
    const condition = rightIsScalar ? `is ${operator} ${right}` : "satisfies the comparison";
    const text = `${formatCount(l, "series", "series")} on the left side of ${operator}, but none ${condition}.`;
    return { text, suggestions: [{ name: "Remove comparison", expr: left }] };
  }

  const [onlyLeft, onlyRight] = [
    { name: "Run left side", expr: left },
    { name: "Run right side", expr: right },
  ] as const;
  if (l && r) {
    return {
      text: `both sides of “${operator}” return series, but their labels do not match.`,
      suggestions: [onlyLeft, onlyRight],
    };
  }

  const empty = l ? right : left;
  const { text, suggestions } = await diagnose(empty, context.span, context.names, context.signal);
  const inPlace = suggestions.map(w => (w.expr === undefined ? w : { ...w, expr: expr.replace(empty, () => w.expr!) }));
  return {
    text: `the ${l ? "right" : "left"} side of “${operator}” is empty: ${text}`,
    suggestions: [...inPlace, l ? onlyLeft : onlyRight],
  };
}

/** distance returns the dissimilarity of two names from 0 to 1, based on the character pairs that they share. */
function distance(a: string, b: string): number {
  const pairs = (t: string) => new Set(Array.from({ length: t.length - 1 }, (_, i) => t.slice(i, i + 2).toLowerCase()));
  const [x, y] = [pairs(a), pairs(b)];
  const same = [...x].filter(p => y.has(p)).length;
  return 1 - (2 * same) / (x.size + y.size || 1);
}

/** closest returns up to limit names that are similar to target, the most similar first. */
function closest(target: string, names: string[], limit = 3): string[] {
  const all = names.map(name => ({ name, distance: distance(target, name) })).filter(n => n.distance < 0.6);
  return all
    .sort((a, b) => a.distance - b.distance)
    .slice(0, limit)
    .map(n => n.name);
}

async function diagnoseMetricName(
  expr: string,
  { metric }: Selector,
  { names, signal }: Context,
): Promise<Diagnosis | undefined> {
  const known = await names.metrics(metric);
  if (!known.length) return { text: "this tenant has no metrics in the last 6 hours.", suggestions: [] };
  if (!metric || known.includes(metric)) return undefined;
  const allTime = await fetchPrometheus<string[]>(
    "label/__name__/values",
    { "match[]": `{${formatMatcher("__name__", metric)}}`, limit: 1 },
    { signal, method: "GET" },
  );

  if (allTime.data.length) return undefined;
  const { renameMetric } = await loadEditor();
  const similar = closest(metric, known);
  return {
    text: `metric ${escapeInvisible(metric)} does not exist.${similar.length ? " Did you mean:" : ""}`,
    suggestions: similar.map(name => ({ name, expr: renameMetric(expr, metric, name) })),
  };
}

async function diagnoseMatchers(
  expr: string,
  { metric, matchers }: Selector,
  { names }: Context,
): Promise<Diagnosis | undefined> {
  for (const { label, operator, value, text } of matchers) {
    if (operator !== "=" || value === "") continue;
    const values = await names.values(label, metric);
    if (values.includes(value)) continue;

    if (!values.length) {
      const without = expr
        .replace(text, "")
        .replace(/, *}/, "}")
        .replace(/{ *, */, "{");
      return {
        text: `no recent series${metric && ` of ${escapeInvisible(metric)}`} has the label ${escapeInvisible(label)}.`,
        suggestions: [{ name: "Remove matcher", expr: without }],
      };
    }

    const similar = closest(value, values);
    const suggestions = [...new Set([...similar, ...values])]
      .slice(0, 5)
      .map(v => ({ name: v, expr: expr.replace(text, () => formatMatcher(label, v)) }));
    return {
      text:
        `label ${escapeInvisible(label)} has no value “${escapeInvisible(value)}”. ` +
        (similar.length ? "Did you mean:" : "Existing values:"),
      suggestions,
    };
  }
  return undefined;
}

async function diagnoseSamples(expr: string, s: Selector, context: Context): Promise<Diagnosis | undefined> {
  const { start, end } = context.span;
  if (await maxSeriesCount(s.text, context)) {
    const samples = s.window && (await queryValue(`max(count_over_time(${s.text}[10m]))`, end, context));
    const sampleInterval = samples ? 600 / samples : 0;
    if (!s.window || parseDuration(s.window) >= 2 * sampleInterval) return undefined;
    const widerWindow = formatDuration(Math.ceil((4 * sampleInterval) / 60) * 60);
    return {
      text:
        `the range ${s.window} is too short to contain two samples. ` +
        `Samples are ${formatDuration(Math.round(sampleInterval))} apart.`,
      suggestions: [
        { name: `Use ${widerWindow}`, expr: (await loadEditor()).widenWindows(expr, w => w === s.window, widerWindow) },
      ],
    };
  }

  if (!s.metric) return { text: `no series matches ${escapeInvisible(s.text)} in this time range.`, suggestions: [] };
  const sampleTime = (aggregation: string, time: number, window: string) =>
    queryValue(`${aggregation}(${aggregation}_over_time(timestamp(${s.text})[${window}]))`, time, context);
  const range = end - start || 3600;
  const recent = await sampleTime("max", end, "1d:5m");
  const roughly = recent ?? (await sampleTime("max", end, "30d:1h"));
  const last = recent ?? (roughly && ((await sampleTime("max", Math.min(end, roughly + 3900), "2h:5m")) ?? roughly));
  if (last) {
    return {
      text: `the last sample is from ${formatTime(last)}.`,
      suggestions: [{ name: "Go to last sample", span: [last - range * 0.8, last + range * 0.2] }],
    };
  }

  const later = Math.min(now(), end + 30 * day);
  const first =
    end < now() - 600
      ? ((await sampleTime("min", later, "30d:1h")) ?? (await sampleTime("min", later, "2h:5m")))
      : undefined;
  if (first) {
    return {
      text: `the first sample is from ${formatTime(first)}.`,
      suggestions: [{ name: "Go to first sample", span: [first - 600, first - 600 + range] }],
    };
  }

  const problem =
    s.matchers.length > 1 ? "each label value exists, but no series matches all of them" : "no samples found";
  return { text: `${problem} within 30 days of this time range.`, suggestions: [] };
}
