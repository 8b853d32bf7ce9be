// The series of a result as a table: which is which line, and what one can ask about each of its labels.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Labels } from "../../../api";
import { middle, seriesName, visible } from "../../../format";
import { colour } from "../../../graph";
import { Text } from "../../../parts";
import { Table, type Column } from "../../../table";

/** Entry is a row: the nth series of a result with what is said about it. */
export interface Entry {
  n: number;
  metric: Labels;
  /** values has a number a column. */
  values: (number | null)[];
  /** text is shown in place of the first number, where it says more. */
  text?: string;
}

/** most is how many letters of a name or value are shown: some have thousands. */
const most = 160;

/** Change is what a click on a label does to the query. */
export type Change = "only" | "without" | "by";

export interface LegendProps {
  entries: Entry[];
  columns: string[];
  write: (v: number | null | undefined) => string;
  /** name is the URL's parameter for the order. */
  name: string;
  /** hidden are the series that are not drawn; undefined where nothing is drawn. */
  hidden?: Set<number>;
  onRow?: (n: number, control: boolean) => void;
  onLabel: (change: Change, label: string, value: string) => void;
}

/** shared returns the labels that all rows have with the same value. */
export function shared(entries: { metric: Labels }[]): Labels {
  const [first, ...rest] = entries;
  return first && rest.length
    ? Object.fromEntries(Object.entries(first.metric).filter(([l, v]) => rest.every(e => e.metric[l] === v)))
    : {};
}

/** twins returns labels that have the same value in every row by the first of them: job=service="api" says it once. */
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
          <span class="dim">all: </span>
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
      {!named && !names.length && <span class="dim">{Object.keys(without).length ? "no other label" : "no labels"}</span>}
    </span>
  );
}

/** LabelMenu opens for each new choice. It keeps the last one when it closes: a click on another label closes it, too. */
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
        only{" "}
        <bdi>
          {label}="{value}"
        </bdi>
      </button>
      <button onClick={act("without")}>
        without{" "}
        <bdi>
          {label}="{value}"
        </bdi>
      </button>
      <button onClick={act("by")}>
        split by <bdi>{label}</bdi>
      </button>
    </div>
  );
}
