// The URL state of the Query page. It uses the parameter names of the Prometheus UI, so Prometheus links work here.
import { duration, moment, now, seconds } from "../../../time";
import { param, setParams } from "../../../url";

/** TimeSettings is the time range that all queries on the page share, in seconds. */
export interface Times {
  range: number;
  /** end is undefined if the range ends at the current time. */
  end?: number | undefined;
  /** step is undefined if the page selects the step automatically. */
  step?: number | undefined;
}

/** PanelState holds a query and its display options. */
export interface One {
  expr: string;
  view: "graph" | "table" | "json";
  stacked: boolean;
  /** before is the offset of the dashed comparison lines, such as 1w. It is empty if there is no comparison. */
  before: string;
  exemplars: boolean;
}

/** maxRange keeps the start of the range after 1970 when the user zooms out. */
const longest = 50 * 365 * 86400;

const instant = (text: string) => moment(/^\d{4}-\d{2}-\d{2}[ T]\d/.test(text) ? text.replace(/(\.\d+)?Z?$/, "Z") : text);

/** formatURLTime formats a time as the Prometheus UI does in URLs: in UTC, with whole seconds. */
export const stamp = (time: number) => new Date(time * 1000).toISOString().slice(0, 19).replace("T", " ");

/** readTimeSettings returns the range, end and step of the first query in the URL. They apply to all queries. */
export function times(): Times {
  const range = seconds(param("g0.range_input"));
  const end = instant(param("g0.end_input") || param("g0.moment_input"));
  const step = seconds(param("g0.step_input"));
  return {
    range: range > 0 ? Math.min(range, longest) : 3600,
    end: Number.isFinite(end) ? end : undefined,
    step: step > 0 ? step : undefined,
  };
}

/** readPanels returns the queries in the URL, or one empty query if there are none. */
export function queries(): One[] {
  const all: One[] = [];
  for (let i = 0; i === 0 || new URLSearchParams(location.search).has(`g${i}.expr`); i++) {
    const get = (name: string) => param(`g${i}.${name}`);
    all.push({
      expr: get("expr").trim(),
      view: ["1", "table"].includes(get("tab")) ? "table" : get("tab") === "json" ? "json" : "graph",
      before: seconds(get("before")) > 0 ? get("before") : "",
      stacked: get("stacked") === "1" || get("display_mode") === "stacked",
      exemplars: get("show_exemplars") === "1",
    });
  }
  return all;
}

/** savePanels writes the queries and the time settings to the URL. */
export function save(all: One[], { range, end, step }: Times = times(), entry: "step" | "replace" = "step") {
  const params: Record<string, string | undefined> = {};
  for (const name of new URLSearchParams(location.search).keys()) if (/^g\d+\./.test(name)) params[name] = undefined;
  all.forEach((one, i) => {
    const set = (name: string, value: string | false | undefined) => (params[`g${i}.${name}`] = value || undefined);
    set("expr", one.expr || (i > 0 && " "));
    set("tab", { graph: "0", table: "1", json: "json" }[one.view]);
    set("range_input", duration(range));
    set("end_input", end !== undefined && stamp(end));
    set("step_input", step !== undefined && String(step));
    set("stacked", one.stacked && "1");
    set("show_exemplars", one.exemplars && "1");
    set("before", one.before);
  });
  setParams(params, entry);
}

/** updatePanel changes the state of the query with index i. */
export const change = (i: number, to: Partial<One>) => save(queries().map((one, k) => (k === i ? { ...one, ...to } : one)));

/** updateTimeSettings changes the time range of all queries. An end in the future is replaced with "now". */
export function move(to: Partial<Times>) {
  const next = { ...times(), ...to };
  if (next.end !== undefined && next.end >= now() - 1) next.end = undefined;
  save(queries(), next);
}

/** permalink returns the page URL with an absolute end time and without auto-refresh. */
export function fixed(): string {
  const url = new URL(location.href);
  const { end = now() } = times();
  queries().forEach((_, i) => url.searchParams.set(`g${i}.end_input`, stamp(end)));
  url.searchParams.delete("refresh");
  return url.href;
}
