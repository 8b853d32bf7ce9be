// The URL state of the Query page. It uses the parameter names of the Prometheus UI, so Prometheus links work here.
import { fitWindows } from "../../../tile";
import { formatDuration, parseTime, now, parseDuration, stepFor } from "../../../time";
import { getParam, setParams } from "../../../url";

/** TimeSettings is the time range that all queries on the page share, in seconds. */
export interface TimeSettings {
  range: number;
  /** end is undefined if the range ends at the current time. */
  end?: number | undefined;
  /** step is undefined if the page selects the step automatically. */
  step?: number | undefined;
}

/** PanelState holds a query and its display options. */
export interface PanelState {
  expr: string;
  /** fit is true if the UI has written the query. Its ranges then follow the step, until the user edits it. */
  fit?: boolean;
  view: "graph" | "table" | "json";
  stacked: boolean;
  /** before is the offset of the dashed comparison lines, such as 1w. It is empty if there is no comparison. */
  before: string;
  exemplars: boolean;
  /** alert is true if the form for a new alerting rule replaces the result. */
  alert: boolean;
}

/** maxRange keeps the start of the range after 1970 when the user zooms out. */
const maxRange = 50 * 365 * 86400;

const parseURLTime = (text: string) =>
  parseTime(/^\d{4}-\d{2}-\d{2}[ T]\d/.test(text) ? text.replace(/(\.\d+)?Z?$/, "Z") : text);

/** formatURLTime formats a time as the Prometheus UI does in URLs: in UTC, with whole seconds. */
export const formatURLTime = (time: number) => new Date(time * 1000).toISOString().slice(0, 19).replace("T", " ");

/** readTimeSettings returns the range, end and step of the first query in the URL. They apply to all queries. */
export function readTimeSettings(): TimeSettings {
  const range = parseDuration(getParam("g0.range_input"));
  const end = parseURLTime(getParam("g0.end_input") || getParam("g0.moment_input"));
  const step = parseDuration(getParam("g0.step_input"));
  return {
    range: range > 0 ? Math.min(range, maxRange) : 3600,
    end: Number.isFinite(end) ? end : undefined,
    step: step > 0 ? step : undefined,
  };
}

/** readPanels returns the queries in the URL, or one empty query if there are none. */
export function readPanels(): PanelState[] {
  const panels: PanelState[] = [];
  for (let i = 0; i === 0 || new URLSearchParams(location.search).has(`g${i}.expr`); i++) {
    const get = (name: string) => getParam(`g${i}.${name}`);
    panels.push({
      expr: get("expr").trim(),
      fit: get("fit") === "1",
      view: ["1", "table"].includes(get("tab")) ? "table" : get("tab") === "json" ? "json" : "graph",
      before: parseDuration(get("before")) > 0 ? get("before") : "",
      stacked: get("stacked") === "1" || get("display_mode") === "stacked",
      exemplars: get("show_exemplars") === "1",
      alert: get("alert") === "1",
    });
  }
  return panels.map(p => (p.fit ? { ...p, expr: fitWindows(p.expr, longestStep(p)) } : p));
}

/** longestStep returns an upper bound for the step of a panel. The graph is narrower than the page by its margins. */
function longestStep({ view, alert }: PanelState): number {
  const { range, step } = readTimeSettings();
  return view !== "graph" || alert ? 0 : (step ?? stepFor(range, Math.min(innerWidth, 1560) - 100));
}

/** savePanels writes the queries and the time settings to the URL. */
export function savePanels(
  panels: PanelState[],
  { range, end, step }: TimeSettings = readTimeSettings(),
  entry: "step" | "replace" = "step",
) {
  const params: Record<string, string | undefined> = {};
  for (const name of new URLSearchParams(location.search).keys()) if (/^g\d+\./.test(name)) params[name] = undefined;

  panels.forEach((panel, i) => {
    const set = (name: string, value: string | false | undefined) => (params[`g${i}.${name}`] = value || undefined);
    set("expr", panel.expr || (i > 0 && " "));
    set("tab", { graph: "0", table: "1", json: "json" }[panel.view]);
    set("range_input", formatDuration(range));
    set("end_input", end !== undefined && formatURLTime(end));
    set("step_input", step !== undefined && String(step));
    set("fit", panel.fit && "1");
    set("stacked", panel.stacked && "1");
    set("show_exemplars", panel.exemplars && "1");
    set("alert", panel.alert && "1");
    set("before", panel.before);
  });
  setParams(params, entry);
}

/** updatePanel changes the state of the query with index i. */
export const updatePanel = (i: number, changes: Partial<PanelState>) =>
  savePanels(readPanels().map((panel, k) => (k === i ? { ...panel, ...changes } : panel)));

/** updateTimeSettings changes the time range of all queries. An end in the future is replaced with "now". */
export function updateTimeSettings(changes: Partial<TimeSettings>) {
  const next = { ...readTimeSettings(), ...changes };
  if (next.end !== undefined && next.end >= now() - 1) next.end = undefined;
  savePanels(readPanels(), next);
}

/** permalink returns the page URL with an absolute end time and without auto-refresh. */
export function permalink(): string {
  const url = new URL(location.href);
  const { end = now() } = readTimeSettings();
  readPanels().forEach((_, i) => url.searchParams.set(`g${i}.end_input`, formatURLTime(end)));
  url.searchParams.delete("refresh");
  return url.href;
}
