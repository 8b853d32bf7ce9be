// Small components that all pages share.
import type { ComponentChildren, JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Failure } from "./api";
import { middle, visible } from "./format";
import { about } from "./time";

/**
 * Text renders untrusted text such as a label value. It escapes invisible characters and isolates the text
 * direction.
 */
export function Text({ children, most }: { children: string; most?: number }) {
  const text = visible(children);
  return <bdi title={most && text.length > most ? text : undefined}>{most ? middle(text, most) : text}</bdi>;
}

/** SearchField is the search input of a page. The "/" key focuses it. */
export function Find({ value, onInput, placeholder }: { value: string; onInput: (text: string) => void; placeholder: string }) {
  const field = useRef<HTMLInputElement>(null);
  useKeys({ "/": () => field.current?.focus() });
  return (
    <input ref={field} type="search" class="find" value={value} placeholder={placeholder} aria-label={placeholder} spellcheck={false}
      onInput={e => onInput(e.currentTarget.value)} onKeyDown={e => e.key === "Escape" && e.currentTarget.blur()} />
  );
}

/** useKeys registers keyboard shortcuts. They are disabled while an input has the focus or a dialog or menu is open. */
export function useKeys(keys: Record<string, (e: KeyboardEvent) => void>) {
  const latest = useRef(keys);
  latest.current = keys;
  useEffect(() => {
    const press = (e: KeyboardEvent) => {
      const where = e.composedPath()[0];
      const typing = where instanceof HTMLElement && (where.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(where.tagName));
      const call = latest.current[e.key];
      if (!call || typing || e.ctrlKey || e.metaKey || e.altKey || document.querySelector("dialog[open], :popover-open")) return;
      e.preventDefault();
      call(e);
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, []);
}

/** Countdown shows the remaining time, starting at from seconds. */
function Countdown({ from }: { from: number }) {
  const [left, setLeft] = useState(from);
  useEffect(() => {
    const end = performance.now() + from * 1000, clock = setInterval(() => setLeft(Math.max(0, (end - performance.now()) / 1000)), 250);
    return () => clearInterval(clock);
  }, [from]);
  return <>{about(Math.ceil(left))}</>;
}

/** ErrorMessage shows a request error and the time until the automatic retry, if there is one. */
export function Fault({ failure, again }: { failure?: Failure | undefined; again?: () => void }) {
  if (!failure) return null;
  return (
    <p class="fault" role="alert">
      {visible(failure.message)}
      {failure.retryAfter > 0 && <span class="dim"> Retrying in <Countdown key={failure} from={failure.retryAfter} />.</span>}
      {again && <button onClick={again}>Retry</button>}
    </p>
  );
}

/** PartialResultWarning lists the ring members that did not respond. Their data is missing from the page. */
export function Missing({ members }: { members?: { member: string; zone?: string; reason: string }[] | undefined }) {
  if (!members?.length) return null;
  return (
    <p class="warning" role="status">
      Partial results: {members.map(m => `${visible(m.member)} is unreachable (${visible(m.reason)})`).join("; ")}.
    </p>
  );
}

/** Copy shows a text with a button that copies it. If shown is set, it is displayed instead of the whole text. */
export function Copy({ text, shown = text }: { text: string; shown?: string }) {
  const [copied, setCopied] = useState(false), line = useRef<HTMLElement>(null);
  useEffect(() => setCopied(false), [text]);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      // The clipboard API requires HTTPS. Select the text so that the user can copy it.
      getSelection()?.selectAllChildren(line.current!);
      return;
    }
    setCopied(true);
  };
  return (
    <div class="copy">
      <pre><code ref={line}>{shown}</code></pre>
      <button onClick={copy}>{copied ? "Copied" : "Copy"}</button>
    </div>
  );
}

/** UsageBar shows a fraction as a meter. It has the warning color from 0.8 and the error color from 0.95. */
export function Bar({ share, children }: { share: number; children?: ComponentChildren }) {
  const level = share >= 0.95 ? "bad" : share >= 0.8 ? "warn" : "";
  return (
    <span class="share">
      <meter class={level} min={0} max={1} value={Math.min(1, share)} />
      {children}
    </span>
  );
}

/** ButtonGroup is a row of buttons, of which at most one is selected. */
export function Choice<T extends string>({ of, value, onChoose, label }: {
  of: readonly T[] | Record<T, string>; value: T; onChoose: (value: T) => void; label: string;
}) {
  const options = Array.isArray(of) ? of.map(v => [v, v]) : Object.entries(of);
  return (
    <span class="choice" role="group" aria-label={label}>
      {options.map(([v, name]) => <button key={v} aria-pressed={v === value} onClick={() => onChoose(v as T)}>{name as string}</button>)}
    </span>
  );
}

/** ConfirmButton opens a dialog that describes an action, and runs the action if the user confirms. */
export function Confirm({ name, what, onConfirm }: { name: string; what: ComponentChildren; onConfirm: () => Promise<unknown> }) {
  const dialog = useRef<HTMLDialogElement>(null), [failure, setFailure] = useState("");
  const act = async () => {
    try {
      await onConfirm();
      dialog.current?.close();
    } catch (err) {
      setFailure(err instanceof Error ? err.message : String(err));
    }
  };
  return (
    <>
      <button onClick={() => dialog.current?.showModal()}>{name}</button>
      <dialog ref={dialog} aria-label={name}>
        <p>{what}</p>
        {failure && <p class="fault">{visible(failure)}</p>}
        <p class="row end">
          <button onClick={() => dialog.current?.close()}>Cancel</button>
          <button class="main" onClick={act}>{name}</button>
        </p>
      </dialog>
    </>
  );
}

/** PropertyList shows name-value pairs. It omits values that are null, undefined, empty or false. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }): JSX.Element {
  return (
    <dl class="facts">
      {Object.entries(of).filter(([, v]) => v != null && v !== "" && v !== false).map(([name, v]) => <><dt>{name}</dt><dd>{v}</dd></>)}
    </dl>
  );
}
