// HTTP client of the web UI. All requests to the server go through this module.
import { loginEvent, storedToken } from "./token";
import { getParam } from "./url";

/** RequestError describes a failed request. If the server sent an error text, that text is the message. */
export class RequestError extends Error {
  constructor(
    message: string,
    /** status is the HTTP status code, or 0 if no response arrived. */
    readonly status: number,
    /** retryAfter is the delay in seconds before the request should be retried, or 0 for no automatic retry. */
    readonly retryAfter = 0,
    /** kind is the errorType of the Prometheus API, such as bad_data. It is empty if the response has none. */
    readonly kind = "",
  ) {
    super(message);
  }
}

export interface RequestOptions {
  method?: "GET" | "POST" | "DELETE";
  signal?: AbortSignal;
  /** tenant overrides the tenant in the page URL. */
  tenant?: string;
  headers?: Record<string, string>;
  /**
   * browsing must be false for a query that the user has entered. Other requests do not count as a use of their
   * metrics, and the Activity page lists them separately.
   */
  browsing?: boolean;
  /** json is sent as the request body. The parameters then go into the URL. */
  json?: unknown;
  /** allowNotFound returns a 404 response instead of throwing an error. */
  allowNotFound?: boolean;
}

export type Params = Record<string, string | number | undefined> | [string, string][];

function toSearchParams(params: Params): URLSearchParams {
  if (Array.isArray(params)) return new URLSearchParams(params);
  return new URLSearchParams(
    Object.entries(params)
      .filter(([, v]) => v !== undefined && v !== "")
      .map(([k, v]) => [k, String(v)]),
  );
}

/**
 * tenantHeaders returns the X-Scope-OrgID header. Without a tenant it returns no header, and the server
 * uses its default tenant.
 */
export function tenantHeaders(tenant = getParam("tenant")): Record<string, string> {
  return tenant ? { "X-Scope-OrgID": tenant } : {};
}

/** send sends a request and returns the response. It throws a RequestError on failure. */
export async function send(path: string, params: Params, options: RequestOptions): Promise<Response> {
  const form = toSearchParams(params);
  const method = options.method ?? "GET";
  const json = options.json === undefined ? null : JSON.stringify(options.json);
  const paramsInBody = method === "POST" && !json;
  const query = form.toString();
  const token = storedToken();
  const headers: Record<string, string> = {
    ...(token && { Authorization: `Bearer ${token}` }),
    ...tenantHeaders(options.tenant),
    ...(options.browsing !== false && { "X-Duramen-Browsing": "true" }),
    ...(json && { "Content-Type": "application/json" }),
    ...options.headers,
  };
  if (/[^ -~]/.test(headers["X-Scope-OrgID"] ?? "")) {
    throw new RequestError("Invalid tenant ID. Allowed characters are letters, digits and !-_.*'().", 400);
  }
  let response: Response;

  try {
    response = await fetch(path + (paramsInBody || !query ? "" : "?" + query), {
      method,
      signal: options.signal ?? null,
      headers,
      body: paramsInBody ? form : json,
    });
  } catch (err) {
    if (options.signal?.aborted) throw err;
    throw new RequestError("The server is unreachable.", 0, 2);
  }

  if (response.ok || (options.allowNotFound && response.status === 404)) return response;
  if (response.headers.get("WWW-Authenticate") === "Bearer") dispatchEvent(new Event(loginEvent));
  const text = await response.text();
  const retry = Number(response.headers.get("Retry-After") ?? 0);
  let body: { error?: string; errorType?: string } = {};
  try {
    // The Alertmanager API returns an error as a JSON string.
    const parsed = JSON.parse(text);
    body = typeof parsed === "string" ? { error: parsed } : { ...parsed };
  } catch {
    /* The body is plain text. */
  }

  // The server's message recommends setting a header, which a browser user cannot do.
  if (/^missing tenant ID/.test(body.error ?? text)) {
    body.error = "No tenant selected. Enter a tenant ID at the top of the page.";
  }
  throw new RequestError(body.error ?? (text.trim() || response.statusText), response.status, retry, body.errorType);
}

/**
 * fetchJSON requests an endpoint such as api/v1/cluster and decodes the JSON response. It throws a
 * RequestError on failure.
 */
export async function fetchJSON<T>(path: string, params: Params = {}, options: RequestOptions = {}): Promise<T> {
  return (await send(path, params, options)).json() as Promise<T>;
}

/** fetchText sends a request, by default a POST, and returns the response body. It throws a RequestError on failure. */
export async function fetchText(path: string, params: Params = {}, options: RequestOptions = {}): Promise<string> {
  return (await send(path, params, { method: "POST", ...options })).text();
}

/** APIResponse is the response envelope of the Prometheus HTTP API. */
export interface APIResponse<T> {
  data: T;
  warnings?: string[];
  infos?: string[];
}

/** fetchPrometheus calls the Prometheus HTTP API. path is relative to /api/v1/. It throws a RequestError on failure. */
export async function fetchPrometheus<T>(
  path: string,
  params: Params = {},
  options: RequestOptions = {},
): Promise<APIResponse<T>> {
  return fetchJSON("prometheus/api/v1/" + path, params, { method: "POST", ...options });
}

/** parseValue parses a sample value or bucket bound of the Prometheus API. Number() alone returns NaN for "+Inf". */
export const parseValue = (text = "NaN") => Number(text.replace(/^([+-]?)Inf$/, "$1Infinity"));

export type Labels = Record<string, string>;

export interface Histogram {
  count: string;
  sum: string;
  /** buckets holds one [boundary rule, lower bound, upper bound, count] tuple per bucket. */
  buckets?: [number, string, string, string][];
}

/** Series is one series of a range query result. Timestamps are in seconds. */
export interface Series {
  metric: Labels;
  values?: [number, string][];
  histograms?: [number, Histogram][];
}

/** RangeResult is the data field of a query_range response. */
export interface RangeResult {
  resultType: string;
  result: Series[];
  stats?: { timings: Record<string, number>; samples: Record<string, number>; [more: string]: unknown };
}
