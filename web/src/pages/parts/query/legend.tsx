// The legend: a table of result series with a menu of query actions for each label.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Labels } from "../../../api";
import { middle, seriesName, visible } from "../../../format";
import { colour } from "../../../graph";
import { Text } from "../../../parts";
import { Table, type Column } from "../../../table";

/** Entry is a legend row for the nth series of a result. */
export interface Entry {
  n: number;
  metric: Labels;
  /** values holds one number per column. */
  values: (number | null)[];
  /** text replaces the first value in the display if it is set. */
  text?: string;
}

/** maxLength limits the displayed length of label names and values, which can have thousands of characters. */
const most = 160;

/** lastValueColumns are the names, as used in the URL, of the column with the value at the end of the range. */
const lastValueColumns = ["now", "at the end"];

/** LabelAction is a query change in the label menu: filter for the value, exclude the value, or group by the label. */
export type Change = "only" | "without" | "by";

export interface LegendProps {
  entries: Entry[];
  columns: string[];
  write: (v: number | null | undefined) => string;
  /** name is the URL parameter for the sort order. */
  name: string;
  /** hidden holds the indexes of the series that the user has hidden. It is undefined if there is no graph. */
  hidden?: Set<number>;
  onRow?: (n: number, control: boolean) => void;
  onLabel: (change: Change, label: string, value: string) => void;
}

/** commonLabels returns the labels that have the same value in all entries. It is empty for fewer than two entries. */
export function shared(entries: { metric: Labels }[]): Labels {
  const [first, ...rest] = entries;
  return first && rest.length
    ? Object.fromEntries(Object.entries(first.metric).filter(([l, v]) => rest.every(e => e.metric[l] === v)))
    : {};
}

/**
 * equalLabels groups label names that have equal values in every row, keyed by the first name. The legend
 * shows a group as job=service="api".
 */
function twins(entries: Entry[]): Map<string, string[]> {
  const found = new Map<string, string[]>();
  const firsts: string[] = [];
  if (entries.length < 2) return found;
  for (const l of Object.keys(entries[0]!.metric).sort()) {
    const first = firsts.find(f => entries.every(e => e.metric[f] === e.metric[l]));
    if (first === undefined) firsts.push(l);
    found.set(first ?? l, [...(found.get(first ?? l) ?? []), l]);
  }
  return found;
}

export function Legend({ entries, columns, write, name, hidden, onRow, onLabel }: LegendProps) {
  const [chosen, setChosen] = useState<Chosen | null>(null);
  const common = useMemo(() => shared(entries), [entries]);
  const same = useMemo(() => twins(entries), [entries]);
  const shown: Column<Entry>[] = [
    {
      name: "series",
      value: e => seriesName(e.metric),
      show: e => (
        <span class={hidden?.has(e.n) ? "series off" : "series"}>
          {hidden && <i class="swatch" style={{ "--tone": colour(e.n) }} />}
          <LabelList of={e.metric} without={common} twins={same} onChoose={setChosen} />
        </span>
      ),
    },
    ...columns.map((column, i): Column<Entry> => ({
      name: column,
...(lastValueColumns.includes(column) ? { heading: "Last" } : {}),
      value: e => (Number.isNaN(e.values[i]) ? null : e.values[i]) ?? -Infinity, // NaN would break the sort order.
      show: e =>
        i === 0 && e.text !== undefined ? (
          <span class={e.text.length > 40 ? "long" : ""}>{visible(e.text)}</span>
        ) : (
          write(e.values[i])
        ),
      wide: i > 0 && i < 3,
    })),
  ];
  return (
    <div class="legend">
      {Object.keys(common).length > 0 && (
        <p class="common">
          <span class="dim">Common labels: </span>
          <LabelList of={common} without={{}} twins={new Map()} onChoose={setChosen} />
        </p>
      )}
      <Table
        rows={entries}
        columns={shown}
        id={e => String(e.n)}
        name={name}
        {...(onRow ? { onRow: (e: Entry, event: MouseEvent | KeyboardEvent) => onRow(e.n, event.ctrlKey || event.metaKey) } : {})}
      />
      <LabelMenu chosen={chosen} onLabel={onLabel} />
    </div>
  );
}

interface Chosen {
  label: string;
  value: string;
  left: number;
  top: number;
}

function LabelList({
  of,
  without,
  twins,
  onChoose,
}: {
  of: Labels;
  without: Labels;
  twins: Map<string, string[]>;
  onChoose: (chosen: Chosen) => void;
}) {
  const { __name__: metric, ...rest } = of;
  const second = new Set([...twins.values()].flatMap(all => all.slice(1)));
  const names = Object.keys(rest)
    .filter(l => !Object.hasOwn(without, l) && !second.has(l))
    .sort();
  const choose = (label: string) => (e: MouseEvent & { currentTarget: HTMLButtonElement }) => {
    e.stopPropagation();
    const { left, bottom } = e.currentTarget.getBoundingClientRect();
    onChoose({ label, value: of[label]!, left, top: bottom });
  };
  const named = metric !== undefined && !Object.hasOwn(without, "__name__");
  return (
    <span class="labels">
      {named && (
        <button class="name" onClick={choose("__name__")}>
          <Text most={most}>{metric}</Text>
        </button>
      )}
      {names.map(l => (
        <button key={l} onClick={choose(l)}>
          <Text most={most}>{(twins.get(l) ?? [l]).join("=")}</Text>=
          <span class="value">
            "<Text most={most}>{rest[l]!}</Text>"
          </span>
        </button>
      ))}
      {!named && !names.length && <span class="dim">{Object.keys(without).length ? "no other labels" : "no labels"}</span>}
    </span>
  );
}

/**
 * LabelMenu opens whenever selection changes. Closing the menu does not clear the selection, because a
 * click on another label also closes it.
 */
function LabelMenu({ chosen, onLabel }: { chosen: Chosen | null; onLabel: LegendProps["onLabel"] }) {
  const menu = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (chosen) menu.current?.togglePopover(true);
  }, [chosen]);
  const act = (change: Change) => () => {
    menu.current?.hidePopover();
    onLabel(change, chosen!.label, chosen!.value);
  };
  const label = middle(visible(chosen?.label === "__name__" ? "metric" : (chosen?.label ?? "")), most);
  const value = middle(visible(chosen?.value ?? ""), most);
  return (
    <div
      ref={menu}
      popover="auto"
      class="menu"
      style={chosen ? { left: `${Math.min(chosen.left, innerWidth - 260)}px`, top: `${chosen.top + 4}px` } : {}}>
      <button onClick={act("only")}>
        Filter for{" "}
        <bdi>
          {label}="{value}"
        </bdi>
      </button>
      <button onClick={act("without")}>
        Filter out{" "}
        <bdi>
          {label}="{value}"
        </bdi>
      </button>
      <button onClick={act("by")}>
        Group by <bdi>{label}</bdi>
      </button>
    </div>
  );
}
