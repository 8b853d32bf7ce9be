// A sortable table that renders further rows on demand.
import { Fragment, type ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { exact } from "./format";
import { param, setParams, useURL } from "./url";

export interface Column<T> {
  /** name identifies the column in the URL parameter for the sort order. */
  name: string;
  /** heading is the column title. By default it is the name with a capital first letter. */
  heading?: string;
  /** value returns the sort key of a row. */
  value: (row: T) => number | string;
  /** render returns the content of a cell. By default the cell shows the sort key. */
  show?: (row: T) => ComponentChildren;
  /** tooltip explains the column when the user hovers over its heading. */
  hint?: string;
  /** wideOnly hides the column on narrow screens. */
  wide?: boolean;
}

export interface TableProps<T> {
  rows: T[];
  columns: Column<T>[];
  /** id returns a key for a row that does not depend on the sort order. */
  id: (row: T) => string;
  /** sort is the name of the default sort column. Numbers sort in descending order and text in ascending order. */
  sort?: string;
  /** name is the URL parameter for the sort order. Tables on the same page must use different names. */
  name?: string;
  onRow?: (row: T, event: MouseEvent | KeyboardEvent) => void;
  /** renderDetails returns the content to show below a row, or nothing if the row is collapsed. */
  open?: (row: T) => ComponentChildren;
  empty?: string;
}

const page = 100;

const headingOf = <T,>(c: Column<T>) => c.heading ?? c.name.replace(/^./, first => first.toUpperCase());

/** Table renders sortable rows. It stores the sort order in the URL. */
export function Table<T>({ rows, columns, id, sort = "", name = "sort", onRow, open, empty = "No data." }: TableProps<T>) {
  useURL();
  const [shown, setShown] = useState(page);
  const chosen = param(name) || sort, up = chosen.startsWith("-"), by = columns.find(c => c.name === (up ? chosen.slice(1) : chosen));
  const sorted = useMemo(() => {
    if (!by) return rows;
    const keyed = rows.map(row => ({ row, key: by.value(row) }));
    keyed.sort((a, b) => {
      const order = typeof a.key === "number" && typeof b.key === "number" ? b.key - a.key : String(a.key).localeCompare(String(b.key), "en");
      return up ? -order : order;
    });
    return keyed.map(k => k.row);
  }, [rows, by?.name, up]);
  if (!rows.length) return <p class="dim">{empty}</p>;
  const order = (c: Column<T>) => (c.name !== by?.name ? "none" : (typeof c.value(rows[0]!) === "number") !== up ? "descending" : "ascending");
  return (
    <>
      <table class={onRow ? "choosable" : ""}>
        <thead>
          <tr>
            {columns.map(c => (
              <th key={c.name} class={c.wide ? "wide" : ""} title={c.hint} aria-sort={order(c)}>
                <button onClick={() => setParams({ [name]: c.name === by?.name && !up ? "-" + c.name : c.name }, "replace")}>{headingOf(c)}</button>
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {sorted.slice(0, shown).map(row => {
            const below = open?.(row);
            return (
              <Fragment key={id(row)}>
                <tr tabIndex={onRow ? 0 : undefined} onClick={onRow && (e => onRow(row, e))}
                  onKeyDown={onRow && (e => e.key === "Enter" && e.target === e.currentTarget && onRow(row, e))}>
                  {columns.map(c => (
                    <td key={c.name} class={(c.wide ? "wide " : "") + (typeof c.value(row) === "number" ? "number" : "")}>
                      {c.show ? c.show(row) : c.value(row)}
                    </td>
                  ))}
                </tr>
                {below && <tr class="open"><td colSpan={columns.length}>{below}</td></tr>}
              </Fragment>
            );
          })}
        </tbody>
      </table>
      {sorted.length > shown && (
        <button class="more" onClick={() => setShown(shown + 5 * page)}>
          Show more ({exact(sorted.length - shown)} remaining)
        </button>
      )}
    </>
  );
}
