// Fields and hooks for the forms that change alerts, silences and receivers.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { escapeInvisible } from "../../format";

interface FieldProps {
  label: string;
  value: string;
  onInput: (value: string) => void;
  /** width is the preferred part of a row. By default, several fields share a row. */
  width?: "half" | "full";
  hint?: string;
  /** problem describes why the value is invalid. It replaces the hint. */
  problem?: string | false;
  placeholder?: string;
  type?: "text" | "password" | "datetime-local";
  required?: boolean;
  mono?: boolean;
}

/** Field is a text input with a label. */
export function Field({ label, onInput, width, hint, problem, mono, type = "text", ...input }: FieldProps) {
  return (
    <label class={width}>
      <span>{label}</span>
      <input
        {...input}
        type={type as "text"}
        class={mono ? "mono" : ""}
        aria-invalid={!!problem}
        spellcheck={false}
        autocapitalize="off"
        autocomplete={type === "password" ? "new-password" : "off"}
        onInput={e => onInput(e.currentTarget.value)}
      />
      {(problem || hint) && (
        <small>
          <span class={problem ? "bad" : "dim"}>{problem || hint}</span>
        </small>
      )}
    </label>
  );
}

/** SelectField is a drop-down list with a label. choices maps each value to its text. */
export function SelectField<T extends string>({
  label,
  choices,
  value,
  onSelect,
}: {
  label: string;
  choices: Record<T, string>;
  value: T;
  onSelect: (value: T) => void;
}) {
  return (
    <label>
      <span>{label}</span>
      <select value={value} onChange={e => onSelect(e.currentTarget.value as T)}>
        {Object.entries<string>(choices).map(([v, text]) => (
          <option key={v} value={v}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

/** Form calls onSubmit instead of sending the form, which the Content Security Policy forbids. */
export function Form({
  onSubmit,
  children,
  class: style = "panel",
}: {
  onSubmit: () => void;
  children: ComponentChildren;
  class?: string;
}) {
  const submit = (e: Event) => {
    e.preventDefault();
    onSubmit();
  };
  return (
    <form class={`form ${style}`} onSubmit={submit}>
      {children}
    </form>
  );
}

/** useAction runs an action of the user, and renders its error. Unlike useRequest, it never retries. */
export function useAction() {
  const [state, setState] = useState({ busy: false, error: "" });
  const run = async (action: () => Promise<unknown>) => {
    setState({ busy: true, error: "" });
    try {
      await action();
      setState({ busy: false, error: "" });
    } catch (err) {
      setState({ busy: false, error: err instanceof Error ? err.message : String(err) });
    }
  };
  const error = state.error && (
    <p class="error" role="alert">
      {state.error.split("\n").map(escapeInvisible).join("\n")}
    </p>
  );
  return { run, busy: state.busy, error };
}

/** useDebounced returns value once it has not changed for 400 ms, so that typing does not send a request per key. */
export function useDebounced(value: string): string {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), 400);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}
