// The cardinality of a past day. Ingesters count only their current series, so this module uses queries.
import { fetchPrometheus, parseValue, RequestError, type Labels, type Params } from "../../../api";
import { formatLabelName, formatMatcher } from "../../../format";
import { maxRows, withMatcher, type Cardinality, type LabelCount } from "./data";

/** Each label costs one request, which returns the label's values. */
const maxLabels = 200;
const maxValues = 50_000;

/** escapeName encodes a label name for a URL path, as the Prometheus API defines it. */
const escapeName = (name: string) =>
  "U__" + name.replace(/[^a-zA-Z]/gu, c => (c === "_" ? "__" : `_${c.codePointAt(0)!.toString(16)}_`));

/** fetchDay counts the series of a selector that have a sample on a UTC day. */
export async function fetchDay(day: string, match: string, focus: string, signal: AbortSignal): Promise<Cardinality> {
  const start = Date.parse(day + "T00:00:00Z") / 1000;
  if (Number.isNaN(start)) throw new RequestError("The day must have the form 2026-03-01.", 400);
  const end = start + 86400;
  const selector = match || '{__name__!=""}';
  const warnings = new Set<string>();
  const request = async <T>(subject: string, path: string, params: Params) => {
    const response = await fetchPrometheus<T>(path, params, { signal, method: "GET" });
    for (const w of response.warnings ?? []) warnings.add(/truncated/.test(w) ? `${subject}: ${w}` : w);
    return response.data;
  };
  const list = (subject: string, path: string, limit: number) =>
    request<string[]>(subject, path, { "match[]": match, start, end: end - 0.001, limit });
  const countBy = async (label: string, limit?: number) => {
    const series = withMatcher(selector, formatMatcher(label, "", "!="));
    const counts = `count by (${formatLabelName(label)}) (last_over_time(${series}[1d]))`;
    const { result } = await request<{ result: { metric: Labels; value: [number, string] }[] }>(label, "query", {
      query: limit ? `topk(${limit}, ${counts})` : counts,
      time: end,
    });
    return result
      .map(s => ({ label_value: s.metric[label]!, series_count: parseValue(s.value[1]) }))
      .sort((a, b) => b.series_count - a.series_count);
  };

  const metrics = await countBy("__name__");
  const labels: LabelCount[] = [];
  for (const name of metrics.length ? await list("Labels", "labels", maxLabels) : []) {
    if (name === "__name__") continue;
    // Label values come from whole blocks, which can extend beyond the day.
    const values = await list(`Values of ${name}`, `label/${escapeName(name)}/values`, maxValues);
    labels.push({ label_name: name, label_values_count: values.length, approximate: true });
  }
  labels.sort((a, b) => b.label_values_count - a.label_values_count);
  const focused = labels.find(l => l.label_name === focus) ?? labels[0];
  if (focused) {
    focused.cardinality = await countBy(focused.label_name, maxRows);
    focused.approximate = focused.cardinality.length === maxRows;
    if (!focused.approximate) focused.label_values_count = focused.cardinality.length;
  }
  return {
    day,
    series: metrics.reduce((sum, m) => sum + m.series_count, 0),
    metrics: { label_name: "__name__", label_values_count: metrics.length, cardinality: metrics.slice(0, maxRows) },
    labels,
    focus: focused,
    warnings: [...warnings],
  };
}
