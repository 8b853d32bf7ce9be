// Extraction of the threshold from an alert expression. It uses a small tokenizer, because the PromQL
// grammar is too large for the Alerts bundle.
import { parseDuration } from "../../../time";

const tokens = /#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|`[^`]*`|[\w:.]+|[<>=!]+|\S/g;

/**
 * parseConstant evaluates a number, a duration, or a product or quotient such as 14.4 * 0.001. It returns
 * NaN for other input.
 */
function parseConstant(text: string): number {
  const plain = text.replace(/#.*|\s/g, "").replace(/^\((.*)\)$/, "$1");
  const parseFactor = (t: string) => (t && !isNaN(Number(t)) ? Number(t) : parseDuration(t));
  return plain
    .split(/(?=[*/])/)
    .reduce(
      (v, t) =>
        t[0] === "*" ? v * parseFactor(t.slice(1)) : t[0] === "/" ? v / parseFactor(t.slice(1)) : parseFactor(t),
      NaN,
    );
}

/** joinThreshold returns a query that compares the whole of expr with a constant. */
export function joinThreshold(expr: string, operator: string, bound: number): string {
  const all = [...expr.matchAll(tokens)].map(([t]) => t);
  if (all.at(-1)?.startsWith("#")) expr += "\n";
  // Only the set operators have a lower precedence than a comparison.
  return `${all.some(t => /^(and|or|unless)$/i.test(t)) ? `(${expr})` : expr} ${operator} ${bound}`;
}

/** isCondition reports whether a query filters its result, so that it probably needs no threshold. */
export function isCondition(expr: string): boolean {
  let depth = 0;
  for (const [t] of expr.matchAll(tokens)) {
    if (")]}".includes(t)) depth--;
    else if ("([{".includes(t)) depth++;
    else if (!depth && /^(absent(_over_time)?|and|unless|[<>]=?|[=!]=)$/i.test(t)) return !/\bbool\b/i.test(expr);
  }
  return false;
}

/** splitThreshold is splitComparison without the operator. */
export function splitThreshold(text: string): { expr: string; bound?: number } {
  const { expr, bound } = splitComparison(text);
  return { expr, bound };
}

/**
 * splitComparison splits a top-level comparison with a constant into the form "expr operator bound". It
 * returns any other expression whole, without an operator and a bound.
 */
export function splitComparison(text: string): { expr: string; operator?: string; bound?: number } {
  const unchanged = { expr: text.trim() };
  let depth = 0;
  let topLevelGroups = 0;
  let topLevelTokens = 0;
  let comparison: RegExpExecArray | undefined;
  for (const token of text.matchAll(tokens)) {
    const [t] = token;
    if (t[0] === "#") continue;
    if (")]}".includes(t)) depth--;
    else if ("([{".includes(t)) topLevelGroups += depth++ ? 0 : 1;
    else if (!depth) {
      topLevelTokens++;
      if (/^(and|or|unless|bool)$/i.test(t)) return unchanged;
      if (/^([<>]=?|[=!]=)$/.test(t)) {
        if (comparison) return unchanged;
        comparison = token;
      }
    }
  }

  if (!topLevelTokens && topLevelGroups === 1 && /^\(.*\)$/s.test(unchanged.expr)) {
    return splitComparison(unchanged.expr.slice(1, -1));
  }
  if (!comparison) return unchanged;
  const left = text.slice(0, comparison.index).trim();
  const right = text.slice(comparison.index + comparison[0].length).trim();
  const [operator] = comparison;
  if (!isNaN(parseConstant(right))) return { expr: left, operator, bound: parseConstant(right) };
  const mirrored = operator.replace(/[<>]/, c => (c === "<" ? ">" : "<"));
  return isNaN(parseConstant(left)) ? unchanged : { expr: right, operator: mirrored, bound: parseConstant(left) };
}
