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

/**
 * splitThreshold splits a top-level comparison with a constant into the expression and the threshold. It
 * returns any other expression whole, without a bound.
 */
export function splitThreshold(text: string): { expr: string; bound?: number } {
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
    return splitThreshold(unchanged.expr.slice(1, -1));
  }
  if (!comparison) return unchanged;
  const left = text.slice(0, comparison.index).trim();
  const right = text.slice(comparison.index + comparison[0].length).trim();
  if (!isNaN(parseConstant(right))) return { expr: left, bound: parseConstant(right) };
  return isNaN(parseConstant(left)) ? unchanged : { expr: right, bound: parseConstant(left) };
}
