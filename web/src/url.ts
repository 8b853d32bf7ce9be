// Access to the page state, which is stored in the URL so that links can be shared and the Back button works.
import { useEffect, useState } from "preact/hooks";

const changed = "urlchange";

/** getParam returns a query parameter of the page URL, or "" if it is not set. */
export function param(name: string): string {
  return new URLSearchParams(location.search).get(name) ?? "";
}

/** pageURL returns the relative URL of a page. It keeps the current tenant and omits empty or undefined parameters. */
export function link(page: string, params: Record<string, string | number | undefined> = {}): string {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries({ tenant: param("tenant"), ...params })) {
    if (value !== undefined && value !== "") search.set(name, String(value));
  }
  const text = search.toString();
  return (page || "./") + (text && "?" + text);
}

/** navigate opens another page of the UI without reloading the document. */
export function go(href: string) {
  history.pushState(null, "", href);
  dispatchEvent(new Event(changed));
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
  dispatchEvent(new Event(changed));
}

/** useURL re-renders the component whenever the URL changes. It returns the query string. */
export function useURL(): string {
  const [, draw] = useState(location.href);
  useEffect(() => {
    const now = () => draw(location.href);
    now(); // The URL may have changed between rendering and this effect.
    addEventListener("popstate", now);
    addEventListener(changed, now);
    return () => {
      removeEventListener("popstate", now);
      removeEventListener(changed, now);
    };
  }, []);
  return location.search;
}

/** currentPage returns the last path segment of the URL. It is empty for the start page. */
export function page(): string {
  return location.pathname.slice(location.pathname.lastIndexOf("/") + 1);
}
