// Access to the page state, which is stored in the URL so that links can be shared and the Back button works.
import { useEffect, useState } from "preact/hooks";

const changeEvent = "urlchange";

/** getParam returns a query parameter of the page URL, or "" if it is not set. */
export function getParam(name: string): string {
  return new URLSearchParams(location.search).get(name) ?? "";
}

/** pageURL returns the relative URL of a page. It keeps the current tenant and omits empty or undefined parameters. */
export function pageURL(page: string, params: Record<string, string | number | undefined> = {}): string {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries({ tenant: getParam("tenant"), ...params })) {
    if (value !== undefined && value !== "") search.set(name, String(value));
  }
  const text = search.toString();
  return (page || "./") + (text && "?" + text);
}

/** navigate opens another page of the UI without reloading the document. */
export function navigate(href: string) {
  history.pushState(null, "", href);
  dispatchEvent(new Event(changeEvent));
}

/**
 * setParams updates query parameters of the page URL. An empty or undefined value removes the parameter.
 *
 * By default the change adds a history entry. Pass "replace" for changes that the Back button should skip,
 * such as typing.
 */
export function setParams(params: Record<string, string | number | undefined>, entry: "step" | "replace" = "step") {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(params)) {
    if (value === undefined || value === "") url.searchParams.delete(name);
    else url.searchParams.set(name, String(value));
  }
  if (url.href === location.href) return;
  if (entry === "step") history.pushState(null, "", url);
  else history.replaceState(null, "", url);
  dispatchEvent(new Event(changeEvent));
}

/** useURL re-renders the component whenever the URL changes. It returns the query string. */
export function useURL(): string {
  const [, setHref] = useState(location.href);
  useEffect(() => {
    const update = () => setHref(location.href);
    update(); // The URL may have changed between rendering and this effect.
    addEventListener("popstate", update);
    addEventListener(changeEvent, update);
    return () => {
      removeEventListener("popstate", update);
      removeEventListener(changeEvent, update);
    };
  }, []);
  return location.search;
}

/** currentPage returns the last path segment of the URL. It is empty for the start page. */
export function currentPage(): string {
  return location.pathname.slice(location.pathname.lastIndexOf("/") + 1);
}

/**
 * followAlertmanagerLink replaces a link to Alertmanager's own UI, such as /#/silences/new?filter=…, with the
 * corresponding view of the Alerts page. Notification templates generate these links.
 */
export function followAlertmanagerLink() {
  const [, page, silence, query] = /^#\/(alerts|silences)(?:\/([\w-]*))?(?:\?(.*))?$/.exec(location.hash) ?? [];
  if (!page) return;
  const params = { ...Object.fromEntries(new URLSearchParams(query)), view: page === "alerts" ? "" : page, silence };
  // A template appends "/#/…" to an external URL that ends with the tenant parameter.
  const tenant = getParam("tenant").replace(/\/$/, "");
  history.replaceState(null, "", pageURL("alerts", { tenant, ...params }));
  dispatchEvent(new Event(changeEvent));
}
