// The dialog that lists keyboard and mouse shortcuts.
import { useEffect, useRef } from "preact/hooks";
import { Facts } from "../../../parts";

const keys = {
  "/": "to the query",
  Enter: "run it",
  "Shift Enter": "new line",
  "Ctrl Enter": "run the marked part only",
  Tab: "take the proposal",
  Esc: "stop the query",
  "← →": "earlier, later",
  "+ −": "zoom in, out",
  y: "copy a link that shows the same next month",
  "?": "this list",
  drag: "zoom",
  "Shift drag": "what else changed then?",
  "click on a series": "only this one",
  "Ctrl click": "hide it, show it",
  "click on a label": "only, without, split by",
};

export function Keys({ open, onClose }: { open: boolean; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => (open ? dialog.current?.showModal() : dialog.current?.close()), [open]);
  return (
    <dialog ref={dialog} aria-label="Keys" onClose={onClose} onClick={e => e.target === dialog.current && onClose()}>
      <h2>Keys</h2>
      <Facts of={keys} />
      <p class="row end">
        <button onClick={onClose}>Close</button>
      </p>
    </dialog>
  );
}
