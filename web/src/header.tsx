// The page header: navigation, cluster health indicator, tenant selector and theme toggle.
import { useEffect, useState } from "preact/hooks";
import { fetchJSON, RequestError } from "./api";
import { useRequest } from "./request";
import { escapeInvisible } from "./format";
import { loginEvent, logOut, storedToken } from "./token";
import { navigate, pageURL, currentPage, getParam, setParams, useURL } from "./url";

/** pages maps the last URL path segment of each page to its title in the navigation bar. */
export const pages: Record<string, string> = {
  "": "Metrics",
  graph: "Query",
  alerts: "Alerts",
  cardinality: "Cardinality",
  tenants: "Tenants",
  activity: "Activity",
  storage: "Storage",
  cluster: "Cluster",
};

/** docsURL is the reference of the web UI. It has one section for each page, with the page's title. */
const docsURL = "https://github.com/duramendb/duramen/blob/main/docs/reference/web-ui.md";

/** Whoami is the response of api/v1/whoami. It describes the client's tenant and permissions. */
export interface Whoami {
  /** name is the name of the credential. It is missing if the server requires no token. */
  name?: string;
  /** tenants lists the tenants that the client may use. An entry that ends with * is a prefix. */
  tenants: string[];
  /** may lists the client's permissions, such as read and monitor. */
  may: string[];
  /** only is the selector of the series that the client may read. It is missing if the client may read all series. */
  only?: string | undefined;
  /** tenant is the tenant that the server uses if the page selects none. It is empty if there is no default. */
  tenant: string;
  tenant_required?: boolean;
  /** admin_api_enabled is true if the client may view the lists that cover all tenants. */
  admin_api_enabled: boolean;
  version: string;
  trace_url?: string;
  /** user and credentials are set after single sign-on. Unrestricted credentials come first. */
  user?: string;
  credentials?: Pick<Whoami, "name" | "tenants" | "may" | "only">[];
}

/** forSelectedTenant lists all tenants of a user, and the permissions that apply to the selected tenant. */
function forSelectedTenant(identity: Whoami): Whoami {
  const all = identity.credentials;
  if (!all) return identity;
  const ids = (getParam("tenant") || identity.tenant).split("|");
  const covering = all.filter(c => ids.every(id => !id || coversTenant(c, id)));
  const may = all.flatMap(c => c.may.filter(p => covering.includes(c) || p === "monitor" || p === "operate"));
  return {
    ...identity,
    name: identity.user ?? identity.name ?? "",
    tenants: [...new Set(all.flatMap(c => c.tenants))],
    may: [...new Set(may)],
    only: covering.find(c => c.may.includes("read"))?.only,
  };
}

let cachedWhoami: Promise<Whoami> | undefined;

/** whoami fetches api/v1/whoami and caches a successful response until the page is reloaded. */
export function whoami(): Promise<Whoami> {
  cachedWhoami ??= fetchJSON<Whoami>("api/v1/whoami").catch((err: unknown) => {
    cachedWhoami = undefined;
    if (err instanceof RequestError && err.status === 404) {
      // A reverse proxy may forward only some paths.
      return { tenants: ["*"], may: ["read", "monitor"], tenant: "", admin_api_enabled: false, version: "" };
    }
    throw err;
  });
  return cachedWhoami.then(forSelectedTenant);
}

/** usePermission reports whether the client has a permission, such as rules. It is undefined until that is known. */
export const usePermission = (name: string) => useRequest(whoami, []).data?.may.includes(name);

/** coversTenant reports whether the client may select a tenant. */
export const coversTenant = (identity: Pick<Whoami, "tenants">, id: string) =>
  identity.tenants.some(pattern => (pattern.endsWith("*") ? id.startsWith(pattern.slice(0, -1)) : pattern === id));

/** isTenantList reports whether the value of the tenant field names several tenants, as in a|b. */
export const isTenantList = (tenant = getParam("tenant")) => tenant.includes("|");

/**
 * readsWholeTenant reports whether requests cover all series of exactly one tenant. Otherwise the server
 * rejects the requests for statistics, estimates and running queries.
 */
export const readsWholeTenant = async (tenant?: string) => !isTenantList(tenant) && !(await whoami()).only;

/** queryPages are the pages that work for several tenants and for a restricted credential. */
const queryPages = ["", "graph"];

/** whyUnavailable returns the reason why the server would reject the requests of a page, or "". */
export function whyUnavailable(identity: Whoami | undefined, path: string): string {
  if (queryPages.includes(path)) return "";
  if (identity?.only) return `This page is not available, because your token is restricted to ${identity.only}.`;
  const coversAllTenants =
    path === "cluster" || (identity?.admin_api_enabled && ["tenants", "activity"].includes(path));
  return isTenantList() && !coversAllTenants ? "This page shows one tenant. Enter one tenant ID above." : "";
}

/** selectableTenants returns up to limit tenants that the client is known to have access to. */
export async function selectableTenants(identity: Whoami, limit: number, signal: AbortSignal): Promise<string[]> {
  const named = identity.tenants.filter(pattern => !pattern.endsWith("*"));
  if (!identity.admin_api_enabled || named.length === identity.tenants.length) return named.slice(0, limit);

  const { tenants } = await fetchJSON<{ tenants: { tenant: string }[] }>("api/v1/tenants", { limit }, { signal });
  const listed = tenants.map(t => t.tenant).filter(id => coversTenant(identity, id));
  return [...new Set([...named, ...listed])].slice(0, limit);
}

/** Account shows the name of the user or credential. It offers logout unless a proxy supplies the token. */
function Account({ identity }: { identity: Whoami }) {
  const restriction = identity.only ? `, only ${identity.only}` : "";
  return (
    <span class="account">
      <span class="dim" title={`Permissions: ${identity.may.join(", ")}${restriction}`}>
        {escapeInvisible(identity.name ?? "")}
      </span>
      {storedToken() && <button onClick={logOut}>Log out</button>}
    </span>
  );
}

/** OperatorLogin opens the login form of a server that requires no token. */
function OperatorLogin() {
  return (
    <button title="The operator token shows all tenants" onClick={() => dispatchEvent(new Event(loginEvent))}>
      Log in
    </button>
  );
}

function TenantSelector({ identity }: { identity: Whoami }) {
  const { data: tenantIDs } = useRequest(signal => selectableTenants(identity, 100, signal), []);

  const selected = getParam("tenant");
  return (
    <label class="tenant">
      <span class="dim">Tenant</span>
      <input
        list="tenants"
        title="To query several tenants, join their IDs with |"
        value={selected}
        placeholder={identity.tenant || "Tenant ID"}
        size={Math.min(24, (selected || identity.tenant || "Tenant ID").length + 4)}
        onFocus={e => e.currentTarget.select()}
        onChange={e => setParams({ tenant: e.currentTarget.value.trim() })}
        spellcheck={false}
      />
      <datalist id="tenants">
        {tenantIDs?.map(t => (
          <option key={t} value={t}>
            {escapeInvisible(t)}
          </option>
        ))}
      </datalist>
    </label>
  );
}

/** ThemeToggle cycles through the system, light and dark themes. */
function ThemeToggle() {
  const [theme, setTheme] = useState(localStorage.getItem("theme") ?? "");
  useEffect(() => {
    document.documentElement.dataset.theme = theme;
    if (theme) localStorage.setItem("theme", theme);
    else localStorage.removeItem("theme");
  }, [theme]);
  const next = { "": "light", light: "dark", dark: "" }[theme] ?? "";
  const name = theme || "system";
  return (
    <button class="plain" title={`Theme: ${name}`} aria-label={`Theme: ${name}`} onClick={() => setTheme(next)}>
      {{ light: "☀", dark: "☾" }[theme] ?? "◐"}
    </button>
  );
}

/** Health holds the summary fields of the api/v1/cluster response. */
interface Health {
  summary: string;
  /** level is ok, warn or bad. */
  level: string;
}

function HealthIndicator() {
  const { data, failure } = useRequest(signal => fetchJSON<Health>("api/v1/cluster", {}, { signal }), [], 30);
  const summary = escapeInvisible(failure ? failure.message : (data?.summary ?? "…"));
  return (
    <a
      class={`dot ${failure ? "bad" : (data?.level ?? "")}`}
      href={pageURL("cluster")}
      title={summary}
      aria-label={summary}
    />
  );
}

/** Header is shown above every page. identity is undefined until the server has responded to whoami. */
export function Header({ identity }: { identity: Whoami | undefined }) {
  useURL();
  const current = currentPage();
  const monitors = identity?.may.includes("monitor") ?? true;
  const links = Object.entries(pages).filter(([path]) =>
    identity?.only ? queryPages.includes(path) : monitors || path !== "cluster",
  );
  return (
    <header>
      <a class="brand" href={pageURL("")}>
        <img src="assets/favicon.svg" alt="" width={20} height={20} />
        Duramen
      </a>
      <nav>
        {links.map(([path, name]) => (
          <a key={path} href={pageURL(path)} aria-current={path === current ? "page" : undefined}>
            {name}
          </a>
        ))}
      </nav>
      <span class="grow" />
      {identity && monitors && <HealthIndicator />}
      {identity && <TenantSelector identity={identity} />}
      {identity?.name && <Account identity={identity} />}
      {identity?.version && !identity.name && !identity.admin_api_enabled && <OperatorLogin />}
      <a
        class="docs"
        href={`${docsURL}#${pages[current]?.toLowerCase()}`}
        title={`Documentation of the ${pages[current]} page`}
        target="_blank"
        rel="noreferrer"
      >
        Docs
      </a>
      <ThemeToggle />
    </header>
  );
}

/** handleLinkClick opens links to other pages of the UI without reloading the document. */
export function handleLinkClick(e: MouseEvent) {
  const a = (e.target as Element | null)?.closest?.("a");
  const isPlainClick = !e.button && !e.ctrlKey && !e.metaKey && !e.shiftKey;
  if (!a || e.defaultPrevented || !isPlainClick) return;
  if (a.target || a.origin !== location.origin) return;

  const folder = location.pathname.slice(0, location.pathname.lastIndexOf("/") + 1);
  if (!a.pathname.startsWith(folder) || !(a.pathname.slice(folder.length) in pages)) return;
  e.preventDefault();
  navigate(a.href);
  scrollTo(0, 0);
}
