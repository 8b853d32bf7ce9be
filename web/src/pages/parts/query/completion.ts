// Autocomplete data for the editor: the tenant's metric names, metadata and labels, and the query history.
import type { CompletionSource } from "../../../editor";
import { RequestError, fetchPrometheus, fetchText } from "../../../api";
import { whoami } from "../../../header";
import { now } from "../../../time";

const lookback = 6 * 3600;
const maxNames = 5000;
const historySize = 50;
const cacheTTLMs = 300_000;
const storageKey = "queries";

/** queryHistory returns the recent queries from localStorage, newest first. */
export function queryHistory(): string[] {
  try {
    return (JSON.parse(localStorage.getItem(storageKey) ?? "[]") as unknown[]).filter(q => typeof q === "string");
  } catch {
    return [];
  }
}

/** addToHistory moves a query to the front of the query history. */
export function addToHistory(query: string) {
  if (query.trim()) {
    localStorage.setItem(
      storageKey,
      JSON.stringify([query, ...queryHistory().filter(q => q !== query)].slice(0, historySize)),
    );
  }
}

/**
 * newCompletionSource returns the autocomplete data of a tenant. Responses are cached for five minutes. A
 * failed request yields no suggestions and no error, because running the query reports the problem.
 */
export function newCompletionSource(tenant: string): CompletionSource {
  const cache = new Map<string, { at: number; response: Promise<unknown> }>();
  const fetchCached = <T>(path: string, params: Record<string, string | number>, fallback: T): Promise<T> => {
    const key = path + JSON.stringify(params);
    const cached = cache.get(key);
    if (cached && Date.now() - cached.at < cacheTTLMs) return cached.response as Promise<T>;
    const start = Math.floor(now()) - lookback;
    const response = fetchPrometheus<T>(path, path === "metadata" ? params : { start, ...params }, {
      tenant,
      method: "GET",
    }).then(a => a.data);
    cache.set(key, { at: Date.now(), response });
    return response.catch(() => {
      cache.delete(key);
      return fallback;
    });
  };
  return {
    async metrics(prefix) {
      const all = await fetchCached<string[]>("label/__name__/values", { limit: maxNames + 1 }, []);
      if (all.length <= maxNames) return all;
      try {
        return await searchNames(prefix, tenant);
      } catch (err) {
        if (err instanceof RequestError && err.status === 404) {
          return fetchCached<string[]>("label/__name__/values", {}, all);
        }
        return all;
      }
    },
    async metadata() {
      const identity = await whoami().catch(() => undefined);
      return identity?.only ? {} : fetchCached("metadata", {}, {});
    },
    labels: metric =>
      fetchCached<string[]>("labels", metric ? { "match[]": metric } : {}, []).then(all =>
        all.filter(l => l !== "__name__"),
      ),
    values: (label, of) =>
      fetchCached<string[]>(
        `label/${encodeURIComponent(label)}/values`,
        { ...(of && of !== "{}" ? { "match[]": of } : {}), limit: maxNames },
        [],
      ),
    recent: queryHistory,
  };
}

/** searchNames searches metric names on the server. It is used if the tenant has too many names to load at once. */
async function searchNames(text: string, tenant: string): Promise<string[]> {
  const lines = await fetchText(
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
