// The query input. It shows the query as plain text until the editor bundle has loaded.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Editor, Names } from "../../../editor";

type Bundle = typeof import("../../../editor");

let loading: Promise<Bundle> | undefined;
let there: Bundle | undefined;

/** loadEditor loads the editor bundle, which also contains the functions that analyze and rewrite PromQL. */
export function editor(): Promise<Bundle> {
  const file = "./editor.js";
  return (loading ??= (import(file) as Promise<Bundle>)
    .then(bundle => (there = bundle))
    .catch((err: unknown) => {
      loading = undefined;
      throw err;
    }));
}

/** useEditor returns the editor bundle, or undefined while it is loading. */
export function useEditor(): Bundle | undefined {
  const [bundle, setBundle] = useState(there);
  useEffect(() => void editor().then(setBundle), []);
  return bundle;
}

export interface FieldProps {
  text: string;
  names: Names;
  onRun: (text: string, part: boolean) => void;
  onStop: () => boolean;
  /** error is the server's error message for the query. The position of a parse error is marked in the editor. */
  fault?: string;
  focus: boolean;
  /** editorRef receives the editor once it is mounted. */
  field: { current: Editor | null };
}

const place = /(\d+):(\d+): parse error: /;

export function Field({ text, names, onRun, onStop, fault = "", focus, field }: FieldProps) {
  const host = useRef<HTMLDivElement>(null);
  const latest = useRef({ onRun, onStop });
  const [ready, setReady] = useState(false);
  latest.current = { onRun, onStop };
  useEffect(() => {
    let wanted = true;
    void editor().then(({ mount }) => {
      if (!wanted) return;
      field.current = mount(host.current!, text, {
        names,
        run: (...what) => latest.current.onRun(...what),
        stop: () => latest.current.onStop(),
      });
      if (focus) field.current.focus();
      setReady(true);
    });
    return () => {
      wanted = false;
      field.current?.close();
      field.current = null;
    };
  }, [names]);
  useEffect(() => field.current?.set(text), [text]);
  useEffect(() => {
    const found = place.exec(fault);
    field.current?.fault(
      found ? fault.slice(found.index + found[0].length) : "",
      Number(found?.[1] ?? 1),
      Number(found?.[2] ?? 1),
    );
  }, [fault, ready]);
  // Prefetch suggestions on focus, so that they are ready when the user starts typing.
  return (
    <div class="field" ref={host} onFocusIn={() => void Promise.all([names.metrics(""), names.about()])}>
      <span>{text || " "}</span>
    </div>
  );
}
