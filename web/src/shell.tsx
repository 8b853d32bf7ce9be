// The app shell. It selects the page from the URL and loads the page's bundle on first use.
import { render, type ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { handleLinkClick, Header, pages, whoami, whyUnavailable } from "./header";
import { Login } from "./login";
import { useRequest } from "./request";
import { loginEvent } from "./token";
import { currentPage, followAlertmanagerLink, useURL } from "./url";

function Shell() {
  useURL();
  const current = currentPage();
  const [loaded, setLoaded] = useState<{ name: string; Page: ComponentType } | null>(null);
  const [loadError, setLoadError] = useState("");
  const [loginRequired, setLoginRequired] = useState(false);

  useEffect(() => {
    const requireLogin = () => setLoginRequired(true);
    addEventListener(loginEvent, requireLogin);
    return () => removeEventListener(loginEvent, requireLogin);
  }, []);
  // The page waits for whoami, so that it sends no requests that the server would reject for lack of a token.
  const identity = useRequest(whoami, []);
  const checked = identity.data ?? identity.failure;

  useEffect(() => {
    let active = true;
    document.title = `${pages[current] ?? "?"} – Duramen`;
    const file = `./${(pages[current] ?? "").toLowerCase()}.js`;
    import(file)
      .then((m: { default: ComponentType }) => active && setLoaded({ name: current, Page: m.default }))
      .catch((err: unknown) => active && setLoadError(String(err)));
    return () => {
      active = false;
    };
  }, [current]);

  if (loginRequired) return <Login />;
  const problem = loadError || whyUnavailable(identity.data, current);
  return (
    <>
      <Header identity={identity.data} />
      <main class={(pages[current] ?? "").toLowerCase()}>
        {problem ? <p class="error">{problem}</p> : checked && loaded?.name === current && <loaded.Page />}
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
