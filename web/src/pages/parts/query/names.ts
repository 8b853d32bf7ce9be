// Autocomplete data for the editor: the tenant's metric names, metadata and labels, and the query history.
import type { Names } from "../../../editor";
import { Failure, prometheus, say } from "../../../api";
import { now } from "../../../time";

const lookback = 6 * 3600;
const many = 5000;
const kept = 50;
const forget = 300_000;
const stored = "queries";

/** queryHistory returns the recent queries from localStorage, newest first. */
export function recent(): string[] {
  try {
    return (JSON.parse(localStorage.getItem(stored) ?? "[]") as unknown[]).filter(q => typeof q === "string");
  } catch {
    return [];
  }
}

/** addToHistory moves a query to the front of the query history. */
export function remember(query: string) {
  if (query.trim()) localStorage.setItem(stored, JSON.stringify([query, ...recent().filter(q => q !== query)].slice(0, kept)));
}

/**
 * newCompletionSource returns the autocomplete data of a tenant. Responses are cached for five minutes. A
 * failed request yields no suggestions and no error, because running the query reports the problem.
 */
export function namesOf(tenant: string): Names {
  const known = new Map<string, { at: number; answer: Promise<unknown> }>();
  const once = <T>(path: string, params: Record<string, string | number>, otherwise: T): Promise<T> => {
    const key = path + JSON.stringify(params);
    const before = known.get(key);
    if (before && Date.now() - before.at < forget) return before.answer as Promise<T>;
    const start = Math.floor(now()) - lookback;
    const answer = prometheus<T>(path, path === "metadata" ? params : { start, ...params }, { tenant, method: "GET" }).then(
      a => a.data,
    );
    known.set(key, { at: Date.now(), answer });
    return answer.catch(() => {
      known.delete(key);
      return otherwise;
    });
  };
  return {
    async metrics(prefix) {
      const all = await once<string[]>("label/__name__/values", { limit: many + 1 }, []);
      if (all.length <= many) return all;
      try {
        return await search(prefix, tenant);
      } catch (err) {
        if (err instanceof Failure && err.status === 404) return once<string[]>("label/__name__/values", {}, all);
        return all;
      }
    },
    about: () => once("metadata", {}, {}),
    labels: metric =>
      once<string[]>("labels", metric ? { "match[]": metric } : {}, []).then(all => all.filter(l => l !== "__name__")),
    values: (label, of) =>
      once<string[]>(
        `label/${encodeURIComponent(label)}/values`,
        { ...(of && of !== "{}" ? { "match[]": of } : {}), limit: many },
        [],
      ),
    recent,
  };
}

/** searchNames searches metric names on the server. It is used if the tenant has too many names to load at once. */
async function search(text: string, tenant: string): Promise<string[]> {
  const lines = await say(
    "prometheus/api/v1/search/metric_names",
    [
      ["search[]", text],
      ["limit", "1000"],
    ],
    { tenant, method: "GET" },
  );
  return lines
    .split("\n")
    .filter(Boolean)
    .flatMap(line => (JSON.parse(line) as { results?: { name: string }[] }).results ?? [])
    .map(r => r.name);
}
