// The Query page. It runs PromQL queries and keeps its state in the URL.
import { useEffect, useMemo, useState } from "preact/hooks";
import { useKeys } from "../components";
import { getParam, useURL } from "../url";
import { ShortcutsDialog } from "./parts/query/shortcuts";
import { newCompletionSource } from "./parts/query/completion";
import { Panel } from "./parts/query/panel";
import { pan, RangeToolbar, zoom } from "./parts/query/range";
import { permalink, readPanels, savePanels } from "./parts/query/state";

export default function Query() {
  useURL();
  const [generation, setGeneration] = useState(0);
  const [help, setHelp] = useState(false);
  const [toast, setToast] = useState("");
  const panels = readPanels();
  const tenant = getParam("tenant");
  const names = useMemo(() => newCompletionSource(tenant), [tenant]);
  useEffect(() => {
    document.title = `${panels[0]!.expr.trim() || "Query"} – Duramen`;
  }, [panels[0]!.expr]);
  const rerun = () => setGeneration(t => t + 1);

  const copy = async () => {
    const link = permalink();
    try {
      await navigator.clipboard.writeText(link);
      setToast("Permalink copied.");
    } catch {
      // The clipboard API requires HTTPS. Put the permalink in the address bar instead.
      history.replaceState(null, "", link);
      setToast("Clipboard unavailable. Copy the permalink from the address bar.");
    }
    setTimeout(() => setToast(""), 4000);
  };

  useKeys({
    "?": () => setHelp(true),
    y: () => void copy(),
    ArrowLeft: () => pan(-0.5),
    ArrowRight: () => pan(0.5),
    "+": () => zoom(0.5),
    "-": () => zoom(2),
    "−": () => zoom(2),
  });

  return (
    <>
      <RangeToolbar onHelp={() => setHelp(true)} onZone={rerun} onCopy={() => void copy()} />
      {panels.map((panel, n) => (
        <Panel
          key={n}
          panel={panel}
          n={n}
          names={names}
          generation={generation}
          onRerun={rerun}
          onRemove={panels.length > 1 ? () => savePanels(panels.filter((_, i) => i !== n)) : undefined}
        />
      ))}
      <button onClick={() => savePanels([...panels, { ...panels.at(-1)!, expr: "", alert: false }])}>
        + Add query
      </button>
      {toast && (
        <p class="toast" role="status">
          {toast}
        </p>
      )}
      <ShortcutsDialog open={help} onClose={() => setHelp(false)} />
    </>
  );
}
