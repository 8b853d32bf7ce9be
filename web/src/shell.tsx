// The app shell. It selects the page from the URL and loads the page's bundle on first use.
import { render, type ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { handleLinkClick, Header, pages } from "./header";
import { currentPage, useURL } from "./url";

function Shell() {
  useURL();
  const current = currentPage();
  const [loaded, setLoaded] = useState<{ name: string; Page: ComponentType } | null>(null);
  const [loadError, setLoadError] = useState("");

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

  return (
    <>
      <Header />
      <main class={(pages[current] ?? "").toLowerCase()}>
        {loadError ? <p class="error">{loadError}</p> : loaded?.name === current && <loaded.Page />}
      </main>
    </>
  );
}

/** start renders the app and intercepts clicks on internal links. */
export function start() {
  addEventListener("click", handleLinkClick);
  render(<Shell />, document.getElementById("app")!);
}
