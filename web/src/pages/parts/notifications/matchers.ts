// Parsing and formatting of Alertmanager matchers, such as {team="shop", instance=~"db.*"}.
import type { Labels } from "../../../api";
import { escapeInvisibleJSON, formatMatcher } from "../../../format";

/** Matcher is a label matcher of the Alertmanager API. isEqual is true by default. */
export interface Matcher {
  name: string;
  value: string;
  isRegex: boolean;
  isEqual?: boolean;
}

const matcherPattern =
  /\s*("(?:\\.|[^"\\])*"|[^\s{}!=~,"']+)\s*(=~|!~|!=|=)\s*("(?:\\.|[^"\\])*"|[^\s{}=~,"']+)\s*(?:,|$)/gy;

/** unquote keeps the backslash of an unknown escape sequence, so that "\d" works in a regular expression. */
const unquote = (text: string) =>
  text.startsWith('"')
    ? text.slice(1, -1).replace(/\\(u[\da-fA-F]{4}|["\\nrt])/g, s => JSON.parse(`"${s}"`) as string)
    : text;

/** parseMatchers parses a list of matchers. Braces and quotes are optional. It returns undefined for invalid input. */
export function parseMatchers(text: string): Matcher[] | undefined {
  const list = text
    .trim()
    .replace(/^\{(.*)\}$/s, "$1")
    .trim();
  const found = [...list.matchAll(matcherPattern)];
  if (found.map(m => m[0]).join("") !== list) return undefined;
  return found.map(([, name, operator, value]) => ({
    name: unquote(name!),
    value: unquote(value!),
    isRegex: operator!.endsWith("~"),
    isEqual: operator!.startsWith("="),
  }));
}

/** parseLabels parses a list of name="value" pairs. It returns undefined for invalid input and for a repeated name. */
export function parseLabels(text: string): Labels | undefined {
  const matchers = parseMatchers(text);
  if (!matchers?.every(m => m.isEqual && !m.isRegex)) return undefined;
  const labels = Object.fromEntries(matchers.map(m => [m.name, m.value]));
  return Object.keys(labels).length === matchers.length ? labels : undefined;
}

/** matcherText formats one matcher for the server. */
export const matcherText = ({ name, value, isRegex, isEqual = true }: Matcher) =>
  formatMatcher(name, value, isRegex ? (isEqual ? "=~" : "!~") : isEqual ? "=" : "!=")
    // In typed text, \b is a word boundary and not a control character.
    .replace(/\\./g, s => ({ "\\b": "\\u0008", "\\f": "\\u000c" })[s] ?? s);

/** formatMatchers is the inverse of parseMatchers. It escapes invisible characters. */
export const formatMatchers = (matchers: Matcher[]) => escapeInvisibleJSON(matchers.map(matcherText).join(", "));

/** formatLabels is the inverse of parseLabels. */
export const formatLabels = (labels: Labels) =>
  formatMatchers(Object.entries(labels).map(([name, value]) => ({ name, value, isRegex: false })));
