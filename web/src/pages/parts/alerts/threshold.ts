// Extraction of the threshold from an alert expression. It uses a small tokenizer, because the PromQL
// grammar is too large for the Alerts bundle.
import { seconds } from "../../../time";

const tokens = /#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|`[^`]*`|[\w:.]+|[<>=!]+|\S/g;

/**
 * parseConstant evaluates a number, a duration, or a product or quotient such as 14.4 * 0.001. It returns
 * NaN for other input.
 */
function number(text: string): number {
  const plain = text.replace(/#.*|\s/g, "").replace(/^\((.*)\)$/, "$1");
  const one = (t: string) => (t && !isNaN(Number(t)) ? Number(t) : seconds(t));
  return plain.split(/(?=[*/])/).reduce((v, t) => (t[0] === "*" ? v * one(t.slice(1)) : t[0] === "/" ? v / one(t.slice(1)) : one(t)), NaN);
}

/**
 * splitThreshold splits a top-level comparison with a constant into the expression and the threshold. It
 * returns any other expression whole, without a bound.
 */
export function threshold(text: string): { expr: string; bound?: number } {
  const whole = { expr: text.trim() };
  let depth = 0, inside = 0, outside = 0, found: RegExpExecArray | undefined;
  for (const token of text.matchAll(tokens)) {
    const [t] = token;
    if (t[0] === "#") continue;
    if (")]}".includes(t)) depth--;
    else if ("([{".includes(t)) inside += depth++ ? 0 : 1;
    else if (!depth) {
      outside++;
      if (/^(and|or|unless|bool)$/i.test(t)) return whole;
      if (/^([<>]=?|[=!]=)$/.test(t)) {
        if (found) return whole;
        found = token;
      }
    }
  }
  if (!outside && inside === 1 && /^\(.*\)$/s.test(whole.expr)) return threshold(whole.expr.slice(1, -1));
  if (!found) return whole;
  const left = text.slice(0, found.index).trim(), right = text.slice(found.index + found[0].length).trim();
  if (!isNaN(number(right))) return { expr: left, bound: number(right) };
  return isNaN(number(left)) ? whole : { expr: right, bound: number(left) };
}
