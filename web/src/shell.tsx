// The app shell. It selects the page from the URL and loads the page's bundle on first use.
import { render, type ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { follow, Header, pages } from "./header";
import { page, useURL } from "./url";

function Shell() {
  useURL();
  const here = page(), [shown, setShown] = useState<{ name: string; Page: ComponentType } | null>(null), [fault, setFault] = useState("");
  useEffect(() => {
    let wanted = true;
    document.title = `${pages[here] ?? "?"} – Duramen`;
    const file = `./${(pages[here] ?? "").toLowerCase()}.js`;
    import(file).then((m: { default: ComponentType }) => wanted && setShown({ name: here, Page: m.default }))
      .catch((err: unknown) => wanted && setFault(String(err)));
    return () => {
      wanted = false;
    };
  }, [here]);
  return (
    <>
      <Header />
      <main class={(pages[here] ?? "").toLowerCase()}>{fault ? <p class="fault">{fault}</p> : shown?.name === here && <shown.Page />}</main>
    </>
  );
}

/** start renders the app and intercepts clicks on internal links. */
export function start() {
  addEventListener("click", follow);
  render(<Shell />, document.getElementById("app")!);
}
