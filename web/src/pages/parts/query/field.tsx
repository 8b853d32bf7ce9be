// The query input. It shows the query as plain text until the editor bundle has loaded.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Editor, CompletionSource } from "../../../editor";

type Bundle = typeof import("../../../editor");

let loading: Promise<Bundle> | undefined;
let loaded: Bundle | undefined;

/** loadEditor loads the editor bundle, which also contains the functions that analyze and rewrite PromQL. */
export function loadEditor(): Promise<Bundle> {
  const file = "./editor.js";
  return (loading ??= (import(file) as Promise<Bundle>)
    .then(bundle => (loaded = bundle))
    .catch((err: unknown) => {
      loading = undefined;
      throw err;
    }));
}

/** useEditor returns the editor bundle, or undefined while it is loading. */
export function useEditor(): Bundle | undefined {
  const [bundle, setBundle] = useState(loaded);
  useEffect(() => void loadEditor().then(setBundle), []);
  return bundle;
}

export interface QueryFieldProps {
  text: string;
  names: CompletionSource;
  onRun: (text: string, isSelection: boolean) => void;
  onStop: () => boolean;
  /** error is the server's error message for the query. The position of a parse error is marked in the editor. */
  error?: string;
  focus: boolean;
  /** editorRef receives the editor once it is mounted. */
  editorRef: { current: Editor | null };
}

const parseErrorPosition = /(\d+):(\d+): parse error: /;

export function QueryField({ text, names, onRun, onStop, error = "", focus, editorRef }: QueryFieldProps) {
  const host = useRef<HTMLDivElement>(null);
  const latest = useRef({ onRun, onStop });
  const [ready, setReady] = useState(false);
  latest.current = { onRun, onStop };

  useEffect(() => {
    let active = true;
    void loadEditor().then(({ mount }) => {
      if (!active) return;
      editorRef.current = mount(host.current!, text, {
        names,
        run: (...args) => latest.current.onRun(...args),
        stop: () => latest.current.onStop(),
      });
      if (focus) editorRef.current.focus();
      setReady(true);
    });
    return () => {
      active = false;
      editorRef.current?.close();
      editorRef.current = null;
    };
  }, [names]);

  useEffect(() => editorRef.current?.set(text), [text]);
  useEffect(() => {
    const match = parseErrorPosition.exec(error);
    editorRef.current?.markError(
      match ? error.slice(match.index + match[0].length) : "",
      Number(match?.[1] ?? 1),
      Number(match?.[2] ?? 1),
    );
  }, [error, ready]);

  // Prefetch suggestions on focus, so that they are ready when the user starts typing.
  return (
    <div class="field" ref={host} onFocusIn={() => void Promise.all([names.metrics(""), names.metadata()])}>
      <span>{text || " "}</span>
    </div>
  );
}
