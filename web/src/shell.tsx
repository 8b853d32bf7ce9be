// The app shell. It selects the page from the URL and loads the page's bundle on first use.
import { render, type ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { handleLinkClick, Header, pages, whoami, whyUnavailable } from "./header";
import { useRequest } from "./request";
import { loginEvent, storedToken } from "./token";
import { currentPage, followAlertmanagerLink, getParam, useURL } from "./url";

function Shell() {
  useURL();
  const [loaded, setLoaded] = useState<{ name: string; Page: ComponentType } | null>(null);
  const [loadError, setLoadError] = useState("");
  const [loginRequired, setLoginRequired] = useState(false);

  useEffect(() => {
    const requireLogin = () => setLoginRequired(true);
    addEventListener(loginEvent, requireLogin);
    return () => removeEventListener(loginEvent, requireLogin);
  }, []);
  // The page waits for whoami, so that it sends no requests that the server would reject for lack of a token.
  const identity = useRequest(whoami, [getParam("tenant")]);
  const checked = identity.data ?? identity.failure;
  // A JWT that has lost its last credential gets status 403.
  const current = loginRequired || (identity.failure?.status === 403 && storedToken()) ? "login" : currentPage();
  const title = current === "login" ? "Login" : (pages[current] ?? "");

  useEffect(() => {
    let active = true;
    document.title = `${title || "?"} – Duramen`;
    const file = `./${title.toLowerCase()}.js`;
    import(file)
      .then((m: { default: ComponentType }) => active && setLoaded({ name: current, Page: m.default }))
      .catch((err: unknown) => active && setLoadError(String(err)));
    return () => {
      active = false;
    };
  }, [current]);

  if (current === "login" && !loadError) return loaded?.name === current ? <loaded.Page /> : null;
  const unverified = identity.failure?.status === 503 && identity.failure.message;
  // The page starts again if the user has other permissions in a newly selected tenant.
  const access = `${identity.data?.may} ${identity.data?.only}`;
  const problem = loadError || unverified || whyUnavailable(identity.data, current);
  return (
    <>
      <Header identity={identity.data} />
      <main class={title.toLowerCase()}>
        {problem ? <p class="error">{problem}</p> : checked && loaded?.name === current && <loaded.Page key={access} />}
      </main>
    </>
  );
}

/** start renders the app and intercepts clicks on internal links. */
export function start() {
  addEventListener("click", handleLinkClick);
  addEventListener("hashchange", followAlertmanagerLink);
  followAlertmanagerLink();
  render(<Shell />, document.getElementById("app")!);
}
