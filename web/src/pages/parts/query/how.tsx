// Display options of a query: the view, grouping by a label, and comparison with an earlier time.
import type { Names } from "../../../editor";
import { useAsk } from "../../../ask";
import { visible } from "../../../format";
import { Choice } from "../../../parts";
import { editor } from "./field";
import { change, type One } from "./state";

const views = { graph: "Graph", table: "Table", json: "JSON" };

const offsets: Record<string, string> = {
  "": "Compare with",
  "1h": "1 hour earlier",
  "1d": "1 day earlier",
  "1w": "1 week earlier",
  "4w": "4 weeks earlier",
};

export interface HowProps {
  one: One;
  n: number;
  /** expr is the query that produced the displayed result. */
  expr: string;
  names: Names;
  onSplit: (label: string) => void;
}

export function How({ one, n, expr, names, onSplit }: HowProps) {
  const choices = one.before in offsets ? offsets : { ...offsets, [one.before]: `${one.before} earlier` };
  return (
    <>
      <Choice of={views} value={one.view} label="View" onChoose={view => change(n, { view })} />
      <SplitBy expr={expr} names={names} onSplit={onSplit} />
      {one.view === "graph" && (
        <>
          <select aria-label="Compare with" value={one.before} onChange={e => change(n, { before: e.currentTarget.value })}>
            {Object.entries(choices).map(([offset, name]) => (
              <option key={offset} value={offset}>
                {name}
              </option>
            ))}
          </select>
          <Check name="Stacked" on={one.stacked} onChange={stacked => change(n, { stacked })} />
          <Check name="Exemplars" on={one.exemplars} onChange={exemplars => change(n, { exemplars })} />
        </>
      )}
    </>
  );
}

function Check({ name, on, onChange }: { name: string; on: boolean; onChange: (on: boolean) => void }) {
  return (
    <label class="check">
      <input type="checkbox" checked={on} onChange={e => onChange(e.currentTarget.checked)} />
      {name}
    </label>
  );
}

/** GroupBySelect offers the label names of the query's first selector. */
function SplitBy({ expr, names, onSplit }: Pick<HowProps, "expr" | "names" | "onSplit">) {
  const { data } = useAsk(async () => {
    const read = (await editor()).selectors(expr);
    return read[0] ? names.labels(read[0].text) : [];
  }, [expr, names]);
  if (!data?.length) return null;
  return (
    <select aria-label="Group by" value="" onChange={e => onSplit(e.currentTarget.value)}>
      <option value="">Group by</option>
      {data.map(l => (
        <option key={l} value={l}>
          {visible(l)}
        </option>
      ))}
    </select>
  );
}
