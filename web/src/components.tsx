// Small components that all pages share.
import type { ComponentChildren, ComponentType, JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { RequestError } from "./api";
import { truncateMiddle, escapeInvisible } from "./format";
import { useRequest } from "./request";
import { formatRoughDuration } from "./time";

/**
 * Text renders untrusted text such as a label value. It escapes invisible characters and isolates the text
 * direction.
 */
export function Text({ children, maxLength }: { children: string; maxLength?: number }) {
  const text = escapeInvisible(children);
  return (
    <bdi title={maxLength && text.length > maxLength ? text : undefined}>
      {maxLength ? truncateMiddle(text, maxLength) : text}
    </bdi>
  );
}

/** SearchField is the search input of a page. The "/" key focuses it. */
export function SearchField({
  value,
  onInput,
  placeholder,
}: {
  value: string;
  onInput: (text: string) => void;
  placeholder: string;
}) {
  const field = useRef<HTMLInputElement>(null);
  useKeys({ "/": () => field.current?.focus() });
  return (
    <input
      ref={field}
      type="search"
      class="find"
      value={value}
      placeholder={placeholder}
      aria-label={placeholder}
      spellcheck={false}
      onInput={e => onInput(e.currentTarget.value)}
      onKeyDown={e => e.key === "Escape" && e.currentTarget.blur()}
    />
  );
}

/** useKeys registers keyboard shortcuts. They are disabled while an input has the focus or a dialog or menu is open. */
export function useKeys(keys: Record<string, (e: KeyboardEvent) => void>) {
  const latest = useRef(keys);
  latest.current = keys;
  useEffect(() => {
    const onKeyDown = (e: KeyboardEvent) => {
      const target = e.composedPath()[0];
      const typing =
        target instanceof HTMLElement && (target.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(target.tagName));
      const handler = latest.current[e.key];
      const hasModifier = e.ctrlKey || e.metaKey || e.altKey;
      if (!handler || typing || hasModifier) return;
      if (document.querySelector("dialog[open], :popover-open")) return;

      e.preventDefault();
      handler(e);
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
}

/** Countdown shows the remaining time, starting at from seconds. */
function Countdown({ from }: { from: number }) {
  const [remaining, setRemaining] = useState(from);
  useEffect(() => {
    const end = performance.now() + from * 1000;
    const timer = setInterval(() => setRemaining(Math.max(0, (end - performance.now()) / 1000)), 250);
    return () => clearInterval(timer);
  }, [from]);
  return <>{formatRoughDuration(Math.ceil(remaining))}</>;
}

/** ErrorMessage shows a request error and the time until the automatic retry, if there is one. */
export function ErrorMessage({ failure, onRetry }: { failure?: RequestError | undefined; onRetry?: () => void }) {
  if (!failure) return null;
  return (
    <p class="error" role="alert">
      {escapeInvisible(failure.message)}
      {failure.retryAfter > 0 && (
        <span class="dim">
          {" "}
          Retrying in <Countdown key={failure} from={failure.retryAfter} />.
        </span>
      )}
      {onRetry && <button onClick={onRetry}>Retry</button>}
    </p>
  );
}

/** LazyView loads the bundle of a file in pages/, and renders its default export with props. */
export function LazyView<P extends object>({ bundle, props }: { bundle: string; props: P }) {
  const file = `./${bundle}.js`;
  const { data, failure } = useRequest(() => import(file) as Promise<{ default: ComponentType<P> }>, [file]);
  return data ? <data.default {...props} /> : <ErrorMessage failure={failure} />;
}

/** PartialResultWarning lists the ring members that did not respond. Their data is missing from the page. */
export function PartialResultWarning({
  members,
}: {
  members?: { member: string; zone?: string; reason: string }[] | undefined;
}) {
  if (!members?.length) return null;
  return (
    <p class="warning" role="status">
      Partial results:{" "}
      {members.map(m => `${escapeInvisible(m.member)} is unreachable (${escapeInvisible(m.reason)})`).join("; ")}.
    </p>
  );
}

/** Copy shows a text with a button that copies it. If shown is set, it is displayed instead of the whole text. */
export function Copy({ text, shown = text }: { text: string; shown?: string }) {
  const [copied, setCopied] = useState(false);
  const line = useRef<HTMLElement>(null);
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
      <pre>
        <code ref={line}>{shown}</code>
      </pre>
      <button onClick={copy}>{copied ? "Copied" : "Copy"}</button>
    </div>
  );
}

/** UsageBar shows a fraction as a meter. It has the warning color from 0.8 and the error color from 0.95. */
export function UsageBar({
  fraction,
  warn = 0.8,
  bad = 0.95,
  children,
}: {
  fraction: number;
  warn?: number;
  bad?: number;
  children?: ComponentChildren;
}) {
  const level = fraction >= bad ? "bad" : fraction >= warn ? "warn" : "";
  return (
    <span class="share">
      <meter class={level} min={0} max={1} value={Math.min(1, fraction)} />
      {children}
    </span>
  );
}

/** ButtonGroup is a row of buttons, of which at most one is selected. */
export function ButtonGroup<T extends string>({
  choices,
  value,
  onSelect,
  label,
}: {
  choices: readonly T[] | Record<T, string>;
  value: T;
  onSelect: (value: T) => void;
  label: string;
}) {
  const options = Array.isArray(choices) ? choices.map(v => [v, v]) : Object.entries(choices);
  return (
    <span class="choice" role="group" aria-label={label}>
      {options.map(([v, name]) => (
        <button key={v} aria-pressed={v === value} onClick={() => onSelect(v as T)}>
          {name as string}
        </button>
      ))}
    </span>
  );
}

/** ConfirmButton opens a dialog that describes an action, and runs the action if the user confirms. */
export function ConfirmButton({
  name,
  description,
  onConfirm,
}: {
  name: string;
  description: ComponentChildren;
  onConfirm: () => Promise<unknown>;
}) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [failure, setFailure] = useState("");

  const confirm = async () => {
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
        <p>{description}</p>
        {failure && <p class="error">{escapeInvisible(failure)}</p>}
        <p class="row end">
          <button onClick={() => dialog.current?.close()}>Cancel</button>
          <button class="main" onClick={confirm}>
            {name}
          </button>
        </p>
      </dialog>
    </>
  );
}

/** PropertyList shows name-value pairs. It omits values that are null, undefined, empty or false. */
export function PropertyList({ items }: { items: Record<string, ComponentChildren> }): JSX.Element {
  return (
    <dl class="facts">
      {Object.entries(items)
        .filter(([, v]) => v != null && v !== "" && v !== false)
        .map(([name, v]) => (
          <>
            <dt>{name}</dt>
            <dd>{v}</dd>
          </>
        ))}
    </dl>
  );
}
