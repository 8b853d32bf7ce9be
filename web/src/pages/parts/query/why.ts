// Diagnosis of empty query results. It runs only after an empty result, and requests only counts, timestamps and names.
import type { Names, Selector } from "../../../editor";
import { parseValue, prometheus, type Series } from "../../../api";
import { count, matcher, visible } from "../../../format";
import type { Span } from "../../../graph";
import { at, duration, now, seconds } from "../../../time";
import { editor } from "./field";
import type { Sample } from "./run";

/** Suggestion is an alternative query or time range that may return data. */
export interface Way {
  name: string;
  expr?: string;
  span?: [number, number];
}

/** Diagnosis explains an empty result. text starts in lower case, because it may be embedded in another sentence. */
export interface Reason {
  text: string;
  ways: Way[];
}

interface Asking {
  span: Span;
  names: Names;
  signal: AbortSignal;
}

const day = 86400;
const points = 30;

/** queryValue runs an instant query and returns the value of the first series. */
async function value(query: string, time: number, { signal }: Asking): Promise<number | undefined> {
  const { data } = await prometheus<{ result: Sample[] }>("query", { query, time }, { signal });
  return data.result[0]?.value && parseValue(data.result[0].value[1]);
}

/** maxSeriesCount returns the highest number of series that a query returns at about 30 points of the time range. */
async function most(query: string, asking: Asking): Promise<number> {
  const { start, end } = asking.span;
  const counted = `count(${query})`;
  if (start === end) return (await value(counted, end, asking)) ?? 0;
  const step = Math.max(1, Math.ceil((end - start) / points));
  const { data } = await prometheus<{ result: Series[] }>(
    "query_range",
    { query: counted, start, end, step },
    { signal: asking.signal },
  );
  return Math.max(0, ...(data.result[0]?.values ?? []).map(([, v]) => parseValue(v)));
}

/** diagnose checks the likely causes of an empty result in order, and returns the first that applies. */
export async function why(expr: string, span: Span, names: Names, signal: AbortSignal): Promise<Reason> {
  const { selectors, sides } = await editor();
  const asking = { span, names, signal };
  const both = sides(expr);
  if (both && selectors(both.left).length) return whyNoMatch(expr, both, asking);
  const all = selectors(expr);
  for (const s of all) {
    const reason =
      (await whyNoName(expr, s, asking)) ?? (await whyNoValue(expr, s, asking)) ?? (await whyNoSample(expr, s, asking));
    if (reason) return reason;
  }
  return {
    text: "the selectors match series, but the expression returns none.",
    ways: all.slice(0, 3).map(s => ({ name: s.text, expr: s.text })),
  };
}

type Sides = { left: string; operator: string; right: string };

/** diagnoseBinary checks both operands of a binary operator. If one is empty, it diagnoses that operand. */
async function whyNoMatch(expr: string, { left, operator, right }: Sides, asking: Asking): Promise<Reason> {
  const number = !(await editor()).selectors(right).length;
  const [l, r] = await Promise.all([most(left, asking), number ? 1 : most(right, asking)]);
  if (l && r && /^(==|!=|<|>|<=|>=)$/.test(operator)) {
    const none = number ? `is ${operator} ${right}` : "satisfies the comparison";
    const text = `${count(l, "series", "series")} on the left side of ${operator}, but none ${none}.`;
    return { text, ways: [{ name: "Remove comparison", expr: left }] };
  }
  const [onlyLeft, onlyRight] = [
    { name: "Run left side", expr: left },
    { name: "Run right side", expr: right },
  ] as const;
  if (l && r) {
    return {
      text: `both sides of “${operator}” return series, but their labels do not match.`,
      ways: [onlyLeft, onlyRight],
    };
  }
  const empty = l ? right : left;
  const { text, ways } = await why(empty, asking.span, asking.names, asking.signal);
  const inPlace = ways.map(w => (w.expr === undefined ? w : { ...w, expr: expr.replace(empty, () => w.expr!) }));
  return {
    text: `the ${l ? "right" : "left"} side of “${operator}” is empty: ${text}`,
    ways: [...inPlace, l ? onlyLeft : onlyRight],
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
function closest(to: string, names: string[], most = 3): string[] {
  const all = names.map(name => ({ name, far: distance(to, name) })).filter(n => n.far < 0.6);
  return all
    .sort((a, b) => a.far - b.far)
    .slice(0, most)
    .map(n => n.name);
}

async function whyNoName(expr: string, { metric }: Selector, { names, signal }: Asking): Promise<Reason | undefined> {
  const known = await names.metrics(metric);
  if (!known.length) return { text: "this tenant has no metrics in the last 6 hours.", ways: [] };
  if (!metric || known.includes(metric)) return undefined;
  const ever = await prometheus<string[]>(
    "label/__name__/values",
    { "match[]": `{${matcher("__name__", metric)}}`, limit: 1 },
    { signal, method: "GET" },
  );
  if (ever.data.length) return undefined;
  const { rename } = await editor();
  const like = closest(metric, known);
  return {
    text: `metric ${visible(metric)} does not exist.${like.length ? " Did you mean:" : ""}`,
    ways: like.map(name => ({ name, expr: rename(expr, metric, name) })),
  };
}

async function whyNoValue(expr: string, { metric, matchers }: Selector, { names }: Asking): Promise<Reason | undefined> {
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
        text: `no recent series${metric && ` of ${visible(metric)}`} has the label ${visible(label)}.`,
        ways: [{ name: "Remove matcher", expr: without }],
      };
    }
    const like = closest(value, values);
    const ways = [...new Set([...like, ...values])]
      .slice(0, 5)
      .map(v => ({ name: v, expr: expr.replace(text, () => matcher(label, v)) }));
    return { text: `label ${visible(label)} has no value “${visible(value)}”.${like.length ? " Did you mean:" : " Existing values:"}`, ways };
  }
  return undefined;
}

async function whyNoSample(expr: string, s: Selector, asking: Asking): Promise<Reason | undefined> {
  const { start, end } = asking.span;
  if (await most(s.text, asking)) {
    const samples = s.window && (await value(`max(count_over_time(${s.text}[10m]))`, end, asking));
    const apart = samples ? 600 / samples : 0;
    if (!s.window || seconds(s.window) >= 2 * apart) return undefined;
    const wide = duration(Math.ceil((4 * apart) / 60) * 60);
    return {
      text: `the range ${s.window} is too short to contain two samples. ` + `Samples are ${duration(Math.round(apart))} apart.`,
      ways: [{ name: `Use ${wide}`, expr: (await editor()).widen(expr, w => w === s.window, wide) }],
    };
  }
  if (!s.metric) return { text: `no series matches ${visible(s.text)} in this time range.`, ways: [] };
  const when = (fold: string, time: number, window: string) =>
    value(`${fold}(${fold}_over_time(timestamp(${s.text})[${window}]))`, time, asking);
  const range = end - start || 3600;
  const recent = await when("max", end, "1d:5m");
  const roughly = recent ?? (await when("max", end, "30d:1h"));
  const last = recent ?? (roughly && ((await when("max", Math.min(end, roughly + 3900), "2h:5m")) ?? roughly));
  if (last) {
    return {
      text: `the last sample is from ${at(last)}.`,
      ways: [{ name: "Go to last sample", span: [last - range * 0.8, last + range * 0.2] }],
    };
  }
  const later = Math.min(now(), end + 30 * day);
  const first = end < now() - 600 ? ((await when("min", later, "30d:1h")) ?? (await when("min", later, "2h:5m"))) : undefined;
  if (first)
    return {
      text: `the first sample is from ${at(first)}.`,
      ways: [{ name: "Go to first sample", span: [first - 600, first - 600 + range] }],
    };
  const several = s.matchers.length > 1 ? "each label value exists, but no series matches all of them" : "no samples found";
  return { text: `${several} within 30 days of this time range.`, ways: [] };
}
