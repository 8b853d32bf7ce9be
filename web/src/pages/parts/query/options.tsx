// Display options of a query: the view, grouping by a label, and comparison with an earlier time.
import type { CompletionSource } from "../../../editor";
import { useRequest } from "../../../request";
import { escapeInvisible } from "../../../format";
import { ButtonGroup } from "../../../components";
import { loadEditor } from "./field";
import { updatePanel, type PanelState } from "./state";

const views = { graph: "Graph", table: "Table", json: "JSON" };

const offsets: Record<string, string> = {
  "": "Compare",
  "1h": "1 hour earlier",
  "1d": "1 day earlier",
  "1w": "1 week earlier",
  "4w": "4 weeks earlier",
};

export interface DisplayOptionsProps {
  panel: PanelState;
  n: number;
  /** expr is the query that produced the displayed result. */
  expr: string;
  names: CompletionSource;
  onGroupBy: (label: string) => void;
}

export function DisplayOptions({ panel, n, expr, names, onGroupBy }: DisplayOptionsProps) {
  const choices = panel.before in offsets ? offsets : { ...offsets, [panel.before]: `${panel.before} earlier` };
  return (
    <>
      <ButtonGroup choices={views} value={panel.view} label="View" onSelect={view => updatePanel(n, { view })} />
      <GroupBySelect expr={expr} names={names} onGroupBy={onGroupBy} />
      {panel.view === "graph" && (
        <>
          <select
            aria-label="Compare with"
            value={panel.before}
            onChange={e => updatePanel(n, { before: e.currentTarget.value })}
          >
            {Object.entries(choices).map(([offset, name]) => (
              <option key={offset} value={offset}>
                {name}
              </option>
            ))}
          </select>
          <Checkbox name="Stacked" checked={panel.stacked} onChange={stacked => updatePanel(n, { stacked })} />
          <Checkbox name="Exemplars" checked={panel.exemplars} onChange={exemplars => updatePanel(n, { exemplars })} />
        </>
      )}
    </>
  );
}

function Checkbox({
  name,
  checked,
  onChange,
}: {
  name: string;
  checked: boolean;
  onChange: (checked: boolean) => void;
}) {
  return (
    <label class="check">
      <input type="checkbox" checked={checked} onChange={e => onChange(e.currentTarget.checked)} />
      {name}
    </label>
  );
}

/** GroupBySelect offers the label names of the query's first selector. */
function GroupBySelect({ expr, names, onGroupBy }: Pick<DisplayOptionsProps, "expr" | "names" | "onGroupBy">) {
  const { data } = useRequest(async () => {
    const selectors = (await loadEditor()).selectors(expr);
    return selectors[0] ? names.labels(selectors[0].text) : [];
  }, [expr, names]);
  if (!data?.length) return null;
  return (
    <select aria-label="Group by" value="" onChange={e => onGroupBy(e.currentTarget.value)}>
      <option value="">Group by</option>
      {data.map(l => (
        <option key={l} value={l}>
          {escapeInvisible(l)}
        </option>
      ))}
    </select>
  );
}
