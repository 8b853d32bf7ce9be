// The Query page. It runs PromQL queries and keeps its state in the URL.
import { useEffect, useMemo, useState } from "preact/hooks";
import { useKeys } from "../parts";
import { param, useURL } from "../url";
import { Keys } from "./parts/query/keys";
import { namesOf } from "./parts/query/names";
import { Panel } from "./parts/query/panel";
import { pan, Range, zoom } from "./parts/query/range";
import { fixed, queries, save } from "./parts/query/state";

export default function Query() {
  useURL();
  const [turn, setTurn] = useState(0);
  const [help, setHelp] = useState(false);
  const [said, setSaid] = useState("");
  const all = queries();
  const tenant = param("tenant");
  const names = useMemo(() => namesOf(tenant), [tenant]);
  useEffect(() => {
    document.title = `${all[0]!.expr.trim() || "Query"} – Duramen`;
  }, [all[0]!.expr]);
  const again = () => setTurn(t => t + 1);
  const copy = async () => {
    const link = fixed();
    try {
      await navigator.clipboard.writeText(link);
      setSaid("Permalink copied.");
    } catch {
      // The clipboard API requires HTTPS. Put the permalink in the address bar instead.
      history.replaceState(null, "", link);
      setSaid("Clipboard unavailable. Copy the permalink from the address bar.");
    }
    setTimeout(() => setSaid(""), 4000);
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
      <Range onHelp={() => setHelp(true)} onZone={again} onCopy={() => void copy()} />
      {all.map((one, n) => (
        <Panel
          key={n}
          one={one}
          n={n}
          names={names}
          turn={turn}
          onTurn={again}
          onRemove={all.length > 1 ? () => save(all.filter((_, i) => i !== n)) : undefined}
        />
      ))}
      <button onClick={() => save([...all, { ...all.at(-1)!, expr: "" }])}>+ Add query</button>
      {said && (
        <p class="toast" role="status">
          {said}
        </p>
      )}
      <Keys open={help} onClose={() => setHelp(false)} />
    </>
  );
}
