// The legend: a table of result series with a menu of query actions for each label.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Labels } from "../../../api";
import { truncateMiddle, formatSeries, escapeInvisible } from "../../../format";
import { seriesColor } from "../../../graph";
import { Text } from "../../../components";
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
const maxLength = 160;

/** lastValueColumns are the names, as used in the URL, of the column with the value at the end of the range. */
const lastValueColumns = ["now", "at the end"];

/** LabelAction is a query change in the label menu: filter for the value, exclude the value, or group by the label. */
export type LabelAction = "only" | "without" | "by";

export interface LegendProps {
  entries: Entry[];
  columns: string[];
  format: (v: number | null | undefined) => string;
  /** name is the URL parameter for the sort order. */
  name: string;
  /** hidden holds the indexes of the series that the user has hidden. It is undefined if there is no graph. */
  hidden?: Set<number>;
  onRowClick?: (n: number, toggle: boolean) => void;
  onLabel: (action: LabelAction, label: string, value: string) => void;
}

/** commonLabels returns the labels that have the same value in all entries. It is empty for fewer than two entries. */
export function commonLabels(entries: { metric: Labels }[]): Labels {
  const [first, ...rest] = entries;
  return first && rest.length
    ? Object.fromEntries(Object.entries(first.metric).filter(([l, v]) => rest.every(e => e.metric[l] === v)))
    : {};
}

/**
 * equalLabels groups label names that have equal values in every row, keyed by the first name. The legend
 * shows a group as job=service="api".
 */
function equalLabels(entries: Entry[]): Map<string, string[]> {
  const groups = new Map<string, string[]>();
  const groupKeys: string[] = [];
  if (entries.length < 2) return groups;
  for (const l of Object.keys(entries[0]!.metric).sort()) {
    const first = groupKeys.find(f => entries.every(e => e.metric[f] === e.metric[l]));
    if (first === undefined) groupKeys.push(l);
    groups.set(first ?? l, [...(groups.get(first ?? l) ?? []), l]);
  }
  return groups;
}

export function Legend({ entries, columns, format, name, hidden, onRowClick, onLabel }: LegendProps) {
  const [selection, setSelection] = useState<LabelSelection | null>(null);
  const common = useMemo(() => commonLabels(entries), [entries]);
  const labelGroups = useMemo(() => equalLabels(entries), [entries]);

  const tableColumns: Column<Entry>[] = [
    {
      name: "series",
      value: e => formatSeries(e.metric),
      render: e => (
        <span class={hidden?.has(e.n) ? "series off" : "series"}>
          {hidden && <i class="swatch" style={{ "--tone": seriesColor(e.n) }} />}
          <LabelList labels={e.metric} without={common} groupsByLabel={labelGroups} onSelect={setSelection} />
        </span>
      ),
    },
    ...columns.map((column, i): Column<Entry> => ({
      name: column,
      ...(lastValueColumns.includes(column) ? { heading: "Last" } : {}),
      value: e => (Number.isNaN(e.values[i]) ? null : e.values[i]) ?? -Infinity, // NaN would break the sort order.
      render: e =>
        i === 0 && e.text !== undefined ? (
          <span class={e.text.length > 40 ? "long" : ""}>{escapeInvisible(e.text)}</span>
        ) : (
          format(e.values[i])
        ),
      wideOnly: i > 0 && i < 3,
    })),
  ];

  return (
    <div class="legend">
      {Object.keys(common).length > 0 && (
        <p class="common">
          <span class="dim">Common labels: </span>
          <LabelList labels={common} without={{}} groupsByLabel={new Map()} onSelect={setSelection} />
        </p>
      )}
      <Table
        rows={entries}
        columns={tableColumns}
        id={e => String(e.n)}
        name={name}
        {...(onRowClick
          ? {
              onRowClick: (e: Entry, event: MouseEvent | KeyboardEvent) =>
                onRowClick(e.n, event.ctrlKey || event.metaKey),
            }
          : {})}
      />
      <LabelMenu selection={selection} onLabel={onLabel} />
    </div>
  );
}

interface LabelSelection {
  label: string;
  value: string;
  left: number;
  top: number;
}

function LabelList({
  labels,
  without,
  groupsByLabel,
  onSelect,
}: {
  labels: Labels;
  without: Labels;
  groupsByLabel: Map<string, string[]>;
  onSelect: (selection: LabelSelection) => void;
}) {
  const { __name__: metric, ...rest } = labels;
  const merged = new Set([...groupsByLabel.values()].flatMap(all => all.slice(1)));
  const names = Object.keys(rest)
    .filter(l => !Object.hasOwn(without, l) && !merged.has(l))
    .sort();
  const select = (label: string) => (e: MouseEvent & { currentTarget: HTMLButtonElement }) => {
    e.stopPropagation();
    const { left, bottom } = e.currentTarget.getBoundingClientRect();
    onSelect({ label, value: labels[label]!, left, top: bottom });
  };

  const named = metric !== undefined && !Object.hasOwn(without, "__name__");
  return (
    <span class="labels">
      {named && (
        <button class="name" onClick={select("__name__")}>
          <Text maxLength={maxLength}>{metric}</Text>
        </button>
      )}
      {names.map(l => (
        <button key={l} onClick={select(l)}>
          <Text maxLength={maxLength}>{(groupsByLabel.get(l) ?? [l]).join("=")}</Text>=
          <span class="value">
            "<Text maxLength={maxLength}>{rest[l]!}</Text>"
          </span>
        </button>
      ))}
      {!named && !names.length && (
        <span class="dim">{Object.keys(without).length ? "no other labels" : "no labels"}</span>
      )}
    </span>
  );
}

/**
 * LabelMenu opens whenever selection changes. Closing the menu does not clear the selection, because a
 * click on another label also closes it.
 */
function LabelMenu({ selection, onLabel }: { selection: LabelSelection | null; onLabel: LegendProps["onLabel"] }) {
  const menu = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (selection) menu.current?.togglePopover(true);
  }, [selection]);
  const act = (action: LabelAction) => () => {
    menu.current?.hidePopover();
    onLabel(action, selection!.label, selection!.value);
  };
  const label = truncateMiddle(
    escapeInvisible(selection?.label === "__name__" ? "metric" : (selection?.label ?? "")),
    maxLength,
  );
  const value = truncateMiddle(escapeInvisible(selection?.value ?? ""), maxLength);

  return (
    <div
      ref={menu}
      popover="auto"
      class="menu"
      style={
        selection ? { left: `${Math.min(selection.left, innerWidth - 260)}px`, top: `${selection.top + 4}px` } : {}
      }
    >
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
