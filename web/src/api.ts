// Everything that the pages ask of the server goes through here.
import { param } from "./url";

/** Failure is an answer that is an error, with the server's own text. */
export class Failure extends Error {
  constructor(
    message: string,
    /** status is the HTTP status; 0 when there was no answer. */
    readonly status: number,
    /** retryAfter is in how many seconds the server wants to be asked again; 0 when it did not say. */
    readonly retryAfter = 0,
    /** kind is Prometheus' errorType, such as bad_data; "" for others. */
    readonly kind = "",
  ) {
    super(message);
  }
}

export interface Ask {
  method?: "GET" | "POST" | "DELETE";
  signal?: AbortSignal;
  /** tenant replaces the page's own. */
  tenant?: string;
  headers?: Record<string, string>;
}

export type Params = Record<string, string | number | undefined> | [string, string][];

function search(params: Params): URLSearchParams {
  if (Array.isArray(params)) return new URLSearchParams(params);
  return new URLSearchParams(Object.entries(params).filter(([, v]) => v !== undefined && v !== "").map(([k, v]) => [k, String(v)]));
}

/** tenantHeaders name the tenant that the page is about; none when the server knows one by itself. */
export function tenantHeaders(tenant = param("tenant")): Record<string, string> {
  return tenant ? { "X-Scope-OrgID": tenant } : {};
}

async function send(path: string, params: Params, how: Ask): Promise<Response> {
  const form = search(params), method = how.method ?? "GET", inBody = method === "POST";
  const query = form.toString();
  const headers = { ...tenantHeaders(how.tenant), ...how.headers };
  if (/[^ -~]/.test(headers["X-Scope-OrgID"] ?? "")) {
    throw new Failure("No tenant is called so: letters, digits and !-_.*'() are allowed.", 400);
  }
  let answer: Response;
  try {
    answer = await fetch(path + (inBody || !query ? "" : "?" + query), {
      method, signal: how.signal ?? null, headers, ...(inBody ? { body: form } : {}),
    });
  } catch (err) {
    if (how.signal?.aborted) throw err;
    throw new Failure("The server does not answer.", 0, 2);
  }
  if (answer.ok) return answer;
  const text = await answer.text(), retry = Number(answer.headers.get("Retry-After") ?? 0);
  let said: { error?: string; errorType?: string } = {};
  try {
    said = JSON.parse(text);
  } catch { /* it is plain text */ }
  // Who sits at a browser sets no header.
  if (answer.status === 401 && /^no tenant/.test(said.error ?? text))
    said.error = "Whose metrics? Name a tenant in the field at the top.";
  throw new Failure(said.error ?? (text.trim() || answer.statusText), answer.status, retry, said.errorType);
}

/** ask returns the JSON of an endpoint of Duramen's own, such as api/v1/cluster. It throws a Failure. */
export async function ask<T>(path: string, params: Params = {}, how: Ask = {}): Promise<T> {
  return (await send(path, params, how)).json() as Promise<T>;
}

/** say sends what changes something, and returns the answer's text. */
export async function say(path: string, params: Params = {}, how: Ask = {}): Promise<string> {
  return (await send(path, params, { method: "POST", ...how })).text();
}

/** Answer is what the Prometheus API wraps its data in. */
export interface Answer<T> {
  data: T;
  warnings?: string[];
  infos?: string[];
}

/** prometheus asks the Prometheus API: path is what follows /api/v1/. It throws a Failure. */
export async function prometheus<T>(path: string, params: Params = {}, how: Ask = {}): Promise<Answer<T>> {
  return ask("prometheus/api/v1/" + path, params, { method: "POST", ...how });
}

/** parseValue parses a sample value or bucket bound of the Prometheus API. Number() alone returns NaN for "+Inf". */
export const parseValue = (text = "NaN") => Number(text.replace(/^([+-]?)Inf$/, "$1Infinity"));

export type Labels = Record<string, string>;

export interface Histogram {
  count: string;
  sum: string;
  /** buckets are [which edges belong to it, lower, upper, count]. */
  buckets?: [number, string, string, string][];
}

/** Series is one of a matrix: times in seconds. */
export interface Series {
  metric: Labels;
  values?: [number, string][];
  histograms?: [number, Histogram][];
}

/** Result is the data of query_range. */
export interface Result {
  resultType: string;
  result: Series[];
  stats?: { timings: Record<string, number>; samples: Record<string, number>; [more: string]: unknown };
}
