// Analysis and rewriting of PromQL queries with the Lezer grammar of Prometheus. This module is part of the
// editor bundle.
import type { SyntaxNode } from "@lezer/common";
import { parser } from "@prometheus-io/lezer-promql";
import { formatMatcher } from "./format";

/** Selector is a vector selector in a query. from and to are offsets in the query text. */
export interface Selector {
  from: number;
  to: number;
  /** text is the selector without its range. */
  text: string;
  metric: string;
  matchers: { label: string; operator: string; value: string; text: string }[];
  /** window is the duration of a range selector, such as 5m. It is empty for an instant selector. */
  window: string;
  /**
   * plain is true if the query uses the raw sample values, so the selector is not inside a function,
   * subquery, count or group.
   */
  plain: boolean;
}

interface Edit {
  from: number;
  to: number;
  insert: string;
}

const children = (node: SyntaxNode): SyntaxNode[] => {
  const all: SyntaxNode[] = [];
  for (let c = node.firstChild; c; c = c.nextSibling) all.push(c);
  return all;
};

/** findAll returns all nodes with the given name in the subtree of node, in source order. */
const findAll = (node: SyntaxNode, name: string): SyntaxNode[] => [
  ...(node.name === name ? [node] : []),
  ...children(node).flatMap(c => findAll(c, name)),
];

const parse = (text: string) => parser.parse(text).topNode;

const unquote = (text: string): string => {
  try {
    return text.startsWith('"') ? (JSON.parse(text) as string) : text.slice(1, -1);
  } catch {
    // The string has an escape sequence that is valid in Go but not in JSON.
    return text.slice(1, -1);
  }
};

const applyEdits = (text: string, edits: Edit[]) =>
  edits.sort((a, b) => b.from - a.from).reduce((t, e) => t.slice(0, e.from) + e.insert + t.slice(e.to), text);

/** selectors returns all vector selectors of a query. */
export function selectors(text: string): Selector[] {
  const slice = (n: SyntaxNode | null) => (n ? text.slice(n.from, n.to) : "");
  return findAll(parse(text), "VectorSelector").map(node => {
    let metric = slice(node.getChild("Identifier"));
    const matchers: Selector["matchers"] = [];
    for (const m of children(node.getChild("LabelMatchers") ?? node)) {
      if (m.name === "QuotedLabelName") metric = unquote(slice(m));
      if (!m.name.endsWith("LabelMatcher")) continue;
      const label = m.name === "QuotedLabelMatcher" ? unquote(slice(m.firstChild)) : slice(m.firstChild);
      const parsed = {
        label,
        operator: slice(m.getChild("MatchOp")),
        value: unquote(slice(m.lastChild)),
        text: slice(m),
      };
      if (label === "__name__" && parsed.operator === "=") metric = parsed.value;
      else matchers.push(parsed);
    }

    const range = node.parent?.name === "MatrixSelector" ? node.parent : null;
    let plain = !range;
    for (let p = node.parent; p; p = p.parent) {
      if (
        p.name === "FunctionCall" ||
        p.name === "SubqueryExpr" ||
        (p.name === "AggregateExpr" && /^(count|group)/i.test(slice(p.firstChild)))
      ) {
        plain = false;
      }
    }

    return {
      from: node.from,
      to: node.to,
      text: slice(node),
      metric,
      matchers,
      window: slice(range?.getChild("DurationExpr") ?? null),
      plain,
    };
  });
}

/**
 * binaryOperands returns the outermost binary operator of a query and its operands, or undefined if the
 * query is not a binary expression.
 */
export function binaryOperands(text: string): { left: string; operator: string; right: string } | undefined {
  let node: SyntaxNode | null = parse(text).firstChild;
  while (node?.name === "ParenExpr")
    node = children(node).find(c => /Expr$|Selector$|Call$|Literal$/.test(c.name)) ?? null;
  if (node?.name !== "BinaryExpr" || !node.firstChild || !node.lastChild) return undefined;
  const operator = children(node)[1]!;
  const slice = (n: SyntaxNode) => text.slice(n.from, n.to);
  return { left: slice(node.firstChild), operator: slice(operator), right: slice(node.lastChild) };
}

/**
 * labelSources returns the selectors from which a result label originates. It returns undefined if the
 * query creates the label, for example with label_replace.
 */
function labelSources(text: string, node: SyntaxNode, label: string): SyntaxNode[] | undefined {
  const slice = (n: SyntaxNode | null | undefined) => (n ? text.slice(n.from, n.to) : "");
  if (node.name === "VectorSelector") return [node];
  const strings =
    node.name === "FunctionCall" || node.name === "AggregateExpr"
      ? children(node.getChild("FunctionCallBody") ?? node).filter(c => c.name === "StringLiteral")
      : [];
  if (
    /^(label_replace|label_join|count_values)$/i.test(slice(node.firstChild)) &&
    strings[0] &&
    unquote(slice(strings[0])) === label
  ) {
    return undefined;
  }

  let inside = children(node);
  if (node.name === "BinaryExpr") {
    const [left, right] = [node.firstChild!, node.lastChild!];
    const operator = slice(inside[1]).toLowerCase();
    const clause = node.getChild("MatchingModifierClause");
    const [matched, included] = clause?.getChildren("GroupingLabels").map(g => children(g).map(l => slice(l))) ?? [];
    const manySide = clause?.getChild("GroupLeft") ? left : clause?.getChild("GroupRight") ? right : undefined;
    const oneSide = manySide === left ? right : left;
    if (operator === "and" || operator === "unless") inside = [left];
    else if (manySide && included?.includes(label)) inside = [oneSide];
    else if (manySide && matched && matched.includes(label) !== Boolean(clause?.getChild("On"))) inside = [manySide];
    else inside = [left, right];
  }

  const found = inside.map(c => labelSources(text, c, label));
  return found.includes(undefined) ? undefined : (found.flat() as SyntaxNode[]);
}

/**
 * addMatcher adds a label matcher to the selectors that supply the label, which filters the query result.
 * It returns undefined if the query needs no change or no matcher can express the filter.
 */
export function addMatcher(text: string, label: string, value: string, operator: "=" | "!="): string | undefined {
  const newMatcher = formatMatcher(label, value, operator);
  const edits: Edit[] = [];
  for (const node of labelSources(text, parse(text), label) ?? []) {
    const list = node.getChild("LabelMatchers");
    const all = list ? children(list) : [];
    const named = node.getChild("Identifier") ?? all.find(m => m.name === "QuotedLabelName");
    if (all.some(m => text.slice(m.from, m.to) === newMatcher) || (label === "__name__" && named)) continue;
    if (!list) edits.push({ from: node.to, to: node.to, insert: `{${newMatcher}}` });
    else
      edits.push({
        from: all.at(-1)?.to ?? list.from + 1,
        to: list.to,
        insert: `${all.length ? ", " : ""}${newMatcher}}`,
      });
  }
  return edits.length ? applyEdits(text, edits) : undefined;
}

/**
 * groupBy rewrites the aggregations of a query to group by label. A query without an aggregation is wrapped
 * in a sum.
 */
export function groupBy(text: string, label: string): string {
  const by = formatMatcher(label, "").split("=")[0]!;
  const edits: Edit[] = [];

  const visit = (node: SyntaxNode) => {
    if (node.name !== "AggregateExpr" || /^(top|bottom|limit)/i.test(text.slice(node.from, node.to))) {
      return children(node).forEach(visit);
    }
    const modifier = node.getChild("AggregateModifier");
    const operator = node.firstChild!;
    const le =
      modifier &&
      !modifier.getChild("Without") &&
      /\ble\b/.test(text.slice(modifier.from, modifier.to)) &&
      label !== "le"
        ? "le, "
        : "";

    edits.push(
      modifier
        ? { from: modifier.from, to: modifier.to, insert: `by (${le}${by})` }
        : { from: operator.to, to: operator.to, insert: ` by (${by}) ` },
    );
  };

  visit(parse(text));
  return edits.length ? applyEdits(text, edits) : `sum by (${by}) (${text.trim()})`;
}

/** keepLe adds le to the grouping labels of aggregations inside histogram functions. */
export function keepLe(text: string): string {
  const edits: Edit[] = [];
  for (const call of findAll(parse(text), "FunctionCall").filter(c => /^histogram_/.test(text.slice(c.from, c.to)))) {
    const sum = findAll(call, "AggregateExpr")[0];
    const modifier = sum?.getChild("AggregateModifier");
    const labels = modifier?.getChild("GroupingLabels");
    if (!sum) continue;
    if (!modifier || !labels) edits.push({ from: sum.firstChild!.to, to: sum.firstChild!.to, insert: " by (le) " });
    else if (!/\ble\b/.test(text.slice(labels.from, labels.to)) && modifier.getChild("By")) {
      edits.push({ from: labels.from + 1, to: labels.from + 1, insert: labels.firstChild ? "le, " : "le" });
    }
  }
  return applyEdits(text, edits);
}

/** wrapInRate wraps each plain selector of a counter in rate(). */
export const wrapInRate = (text: string, metric: string, window: string) =>
  applyEdits(
    text,
    selectors(text)
      .filter(s => s.plain && s.metric === metric)
      .map(s => ({ from: s.from, to: s.to, insert: `rate(${s.text}[${window}])` })),
  );

/** renameMetric replaces a metric name in all selectors of a query. */
export const renameMetric = (text: string, from: string, to: string) =>
  applyEdits(
    text,
    findAll(parse(text), "VectorSelector")
      .flatMap(n => n.getChild("Identifier") ?? [])
      .filter(n => text.slice(n.from, n.to) === from)
      .map(n => ({ from: n.from, to: n.to, insert: to })),
  );

/** widenWindows replaces the duration of each range selector for which isTooShort returns true. */
export const widenWindows = (text: string, isTooShort: (window: string) => boolean, window: string) =>
  applyEdits(
    text,
    findAll(parse(text), "MatrixSelector")
      .flatMap(n => n.getChild("DurationExpr") ?? [])
      .filter(n => isTooShort(text.slice(n.from, n.to)))
      .map(n => ({ from: n.from, to: n.to, insert: window })),
  );

/** ResultUnit is the unit of a query result, in the form that formatValue in unit.ts expects. */
export interface ResultUnit {
  unit: string;
  perSecond: boolean;
}

const noUnit: ResultUnit = { unit: "", perSecond: false };

/** unitlessFunctions matches the functions whose result does not have the unit of their argument. */
const unitlessFunctions = new RegExp(
  "^(count|absent|present|changes|resets|stdvar|histogram|time|scalar|vector|" +
    "hour|minute|day|month|year|ln|log|exp|sqrt|sgn)",
);

/**
 * inferUnit derives the unit of a query result from the units of its metrics. The unit is empty if it
 * cannot be determined.
 */
export function inferUnit(text: string, unitOf: (metric: string) => string): ResultUnit {
  const slice = (n: SyntaxNode | null | undefined) => (n ? text.slice(n.from, n.to) : "");
  const isNumber = (n: SyntaxNode) => /^(NumberDurationLiteral|UnaryExpr)$/.test(n.name);

  const unitOfNode = (node: SyntaxNode): ResultUnit | undefined => {
    const inside = children(node).filter(c => /(Expr|Selector|Call)$/.test(c.name));
    const call = slice(node.firstChild).toLowerCase();
    const operands = children(node.getChild("FunctionCallBody") ?? node).filter(c =>
      /(Expr|Selector|Call)$/.test(c.name),
    );
    const last = operands.at(-1);

    switch (node.name) {
      case "VectorSelector": {
        const metric = slice(node.getChild("Identifier"));
        return /_(count|bucket)$/.test(metric) ? noUnit : { unit: unitOf(metric), perSecond: false };
      }
      case "AggregateExpr":
        return /^(count|group|stdvar)/.test(call) || !last ? noUnit : unitOfNode(last);
      case "FunctionCall": {
        if (call === "histogram_quantile" || call === "histogram_avg") {
          const metric = slice(findAll(node, "Identifier")[0]);
          return { unit: unitOf(metric), perSecond: false };
        }
        if (!last || unitlessFunctions.test(call)) return noUnit;
        const operand = unitOfNode(/^(label_|clamp|round|predict)/.test(call) ? operands[0]! : last);
        return operand && { ...operand, perSecond: /^(i?rate|deriv)$/.test(call) };
      }
      case "BinaryExpr": {
        const [left, right] = [node.firstChild!, node.lastChild!];
        const operator = slice(children(node)[1]);
        if (node.getChild("BoolModifier")) return noUnit;
        const keepsUnit = /^([=!<>]=?|and|or|unless|\+|-)/i.test(operator);
        if (isNumber(left) || isNumber(right)) return keepsUnit ? unitOfNode(isNumber(left) ? right : left) : undefined;
        const [l, r] = [unitOfNode(left), unitOfNode(right)];
        if (!l || !r) return undefined;
        if (keepsUnit) return l.unit === r.unit && l.perSecond === r.perSecond ? l : undefined;

        if (operator !== "/") return undefined;
        if (l.unit === r.unit) return noUnit;
        return r.unit === "" ? { ...l, perSecond: l.perSecond && !r.perSecond } : undefined;
      }
      default:
        return inside[0] ? unitOfNode(inside[0]) : undefined;
    }
  };
  return unitOfNode(parse(text)) ?? noUnit;
}
