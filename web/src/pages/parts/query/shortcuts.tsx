// The dialog that lists keyboard and mouse shortcuts.
import { useEffect, useRef } from "preact/hooks";
import { PropertyList } from "../../../components";

const shortcuts = {
  "/": "Focus the query editor",
  Enter: "Run the query",
  "Shift+Enter": "Insert a new line",
  "Ctrl+Enter": "Run the selected text",
  Tab: "Accept the suggestion",
  Esc: "Stop the query",
  "← →": "Move the time range",
  "+ −": "Zoom in or out",
  y: "Copy permalink",
  "?": "Show shortcuts",
  Drag: "Zoom to a time range",
  "Shift+drag": "Find metrics that changed in a time range",
  "Click a series": "Show only this series",
  "Ctrl+click a series": "Hide or show this series",
  "Click a label": "Filter or group by this label",
};

export function ShortcutsDialog({ open, onClose }: { open: boolean; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => (open ? dialog.current?.showModal() : dialog.current?.close()), [open]);
  return (
    <dialog
      ref={dialog}
      aria-label="Keyboard shortcuts"
      onClose={onClose}
      onClick={e => e.target === dialog.current && onClose()}
    >
      <h2>Keyboard shortcuts</h2>
      <PropertyList items={shortcuts} />
      <p class="row end">
        <button onClick={onClose}>Close</button>
      </p>
    </dialog>
  );
}
