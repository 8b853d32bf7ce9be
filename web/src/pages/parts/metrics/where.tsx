// Label filters of the start page. They are stored in the URL as label.job=api.
import { useEffect, useRef, useState } from "preact/hooks";
import { prometheus } from "../../../api";
import { useAsk } from "../../../ask";
import { matcher, visible } from "../../../format";
import { Text } from "../../../parts";
import { setParams } from "../../../url";

/** filtersFromURL returns the label filters in the URL. */
export function where(): Record<string, string> {
  return Object.fromEntries(
    [...new URLSearchParams(location.search)]
      .filter(([name]) => name.startsWith("label."))
      .map(([name, v]) => [name.slice(6), v]),
  );
}

/** LabelFilters shows the active filters as removable chips, and a button that adds a filter. */
export function Where({ of }: { of: Record<string, string> }) {
  const [text, setText] = useState<string | null>(null);
  return (
    <>
      {Object.entries(of).map(([label, value]) => (
        <button key={label} class="chip" title="Remove filter" onClick={() => setParams({ [`label.${label}`]: "" })}>
          <Text most={20}>{label}</Text>=<Text most={30}>{value}</Text> ×
        </button>
      ))}
      {text === null ? (
        <button class="plain" onClick={() => setText("")}>
          + Label filter
        </button>
      ) : (
        <More of={of} text={text} onText={setText} />
      )}
    </>
  );
}

function More({ of, text, onText }: { of: Record<string, string>; text: string; onText: (text: string | null) => void }) {
  const cut = text.indexOf("=");
  const label = cut < 0 ? "" : text.slice(0, cut);
  const begun = text.slice(cut + 1);
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => field.current?.focus(), []);
  const others = Object.entries(of).map(([l, v]) => matcher(l, v));
  const { data: offered = [] } = useAsk(
    async signal => {
      const how = { signal, method: "GET" as const };
      const match: [string, string][] = others.length ? [["match[]", `{${others}}`]] : [];
      if (!label)
        return (await prometheus<string[]>("labels", match, how)).data
          .filter(l => l !== "__name__" && !Object.hasOwn(of, l))
          .map(l => l + "=");
      // A selector needs a matcher that rejects the empty string. Both matchers also select only series
      // that have the label.
      const like = begun
        ? matcher(label, ".*" + begun.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&") + ".*", "=~")
        : matcher(label, "", "!=");
      const values = await prometheus<string[]>(
        `label/${encodeURIComponent(label)}/values`,
        [
          ["match[]", `{${[...others, like]}}`],
          ["limit", "100"],
        ],
        how,
      );
      return values.data.map(v => `${label}=${v}`);
    },
    [label, label && begun],
  );
  const take = (whole: string) => {
    const at = whole.indexOf("=");
    if (at < 1 || at === whole.length - 1) return false;
    setParams({ [`label.${whole.slice(0, at)}`]: whole.slice(at + 1) });
    onText(null);
    return true;
  };
  return (
    <>
      <input
        class="label"
        list="labels"
        value={text}
        placeholder="label=value"
        aria-label="Label filter (label=value)"
        ref={field}
        spellcheck={false}
        onInput={e => {
          const { value } = e.currentTarget;
          // Do not apply a value while the user types, because "/" may be the start of "/cart".
          const typing = /^(insertText|delete)/.test(e.inputType ?? "");
          if (typing || !offered.includes(value) || !take(value)) onText(value);
        }}
        onKeyDown={e => {
          if (e.key === "Enter" && !take(text) && text && cut < 0) onText(text + "=");
          if (e.key === "Escape") onText(null);
        }}
        onBlur={() => !text && onText(null)}
      />
      <datalist id="labels">
        {offered.map(o => (
          <option key={o} value={o}>
            {visible(o)}
          </option>
        ))}
      </datalist>
    </>
  );
}
