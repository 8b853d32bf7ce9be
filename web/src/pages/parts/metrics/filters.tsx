// Label filters of the start page. They are stored in the URL as label.job=api.
import { useEffect, useRef, useState } from "preact/hooks";
import { fetchPrometheus } from "../../../api";
import { useRequest } from "../../../request";
import { formatMatcher, escapeInvisible } from "../../../format";
import { Text } from "../../../components";
import { setParams } from "../../../url";

/** filtersFromURL returns the label filters in the URL. */
export function filtersFromURL(): Record<string, string> {
  return Object.fromEntries(
    [...new URLSearchParams(location.search)]
      .filter(([name]) => name.startsWith("label."))
      .map(([name, v]) => [name.slice(6), v]),
  );
}

/** LabelFilters shows the active filters as removable chips, and a button that adds a filter. */
export function LabelFilters({ filters }: { filters: Record<string, string> }) {
  const [text, setText] = useState<string | null>(null);
  return (
    <>
      {Object.entries(filters).map(([label, value]) => (
        <button key={label} class="chip" title="Remove filter" onClick={() => setParams({ [`label.${label}`]: "" })}>
          <Text maxLength={20}>{label}</Text>=<Text maxLength={30}>{value}</Text> ×
        </button>
      ))}
      {text === null ? (
        <button class="plain" onClick={() => setText("")}>
          + Label filter
        </button>
      ) : (
        <FilterInput filters={filters} text={text} onText={setText} />
      )}
    </>
  );
}

function FilterInput({
  filters,
  text,
  onText,
}: {
  filters: Record<string, string>;
  text: string;
  onText: (text: string | null) => void;
}) {
  const equalsIndex = text.indexOf("=");
  const label = equalsIndex < 0 ? "" : text.slice(0, equalsIndex);
  const partialValue = text.slice(equalsIndex + 1);
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => field.current?.focus(), []);
  const activeMatchers = Object.entries(filters).map(([l, v]) => formatMatcher(l, v));

  const { data: suggestions = [] } = useRequest(
    async signal => {
      const options = { signal, method: "GET" as const };
      const match: [string, string][] = activeMatchers.length ? [["match[]", `{${activeMatchers}}`]] : [];
      if (!label) {
        return (await fetchPrometheus<string[]>("labels", match, options)).data
          .filter(l => l !== "__name__" && !Object.hasOwn(filters, l))
          .map(l => l + "=");
      }

      // A selector needs a matcher that rejects the empty string. Both matchers also select only series
      // that have the label.
      const valueMatcher = partialValue
        ? formatMatcher(label, ".*" + partialValue.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&") + ".*", "=~")
        : formatMatcher(label, "", "!=");

      const values = await fetchPrometheus<string[]>(
        `label/${encodeURIComponent(label)}/values`,
        [
          ["match[]", `{${[...activeMatchers, valueMatcher]}}`],
          ["limit", "100"],
        ],
        options,
      );
      return values.data.map(v => `${label}=${v}`);
    },
    [label, label && partialValue],
  );

  const applyFilter = (input: string) => {
    const separator = input.indexOf("=");
    if (separator < 1 || separator === input.length - 1) return false;
    setParams({ [`label.${input.slice(0, separator)}`]: input.slice(separator + 1) });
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
          if (typing || !suggestions.includes(value) || !applyFilter(value)) onText(value);
        }}
        onKeyDown={e => {
          if (e.key === "Enter" && !applyFilter(text) && text && equalsIndex < 0) onText(text + "=");
          if (e.key === "Escape") onText(null);
        }}
        onBlur={() => !text && onText(null)}
      />
      <datalist id="labels">
        {suggestions.map(o => (
          <option key={o} value={o}>
            {escapeInvisible(o)}
          </option>
        ))}
      </datalist>
    </>
  );
}
