// A sortable table that renders further rows on demand.
import { Fragment, type ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { formatExact } from "./format";
import { getParam, setParams, useURL } from "./url";

export interface Column<T> {
  /** name identifies the column in the URL parameter for the sort order. */
  name: string;
  /** heading is the column title. By default it is the name with a capital first letter. */
  heading?: string;
  /** value returns the sort key of a row. */
  value: (row: T) => number | string;
  /** render returns the content of a cell. By default the cell shows the sort key. */
  render?: (row: T) => ComponentChildren;
  /** tooltip explains the column when the user hovers over its heading. */
  tooltip?: string;
  /** wideOnly hides the column on narrow screens. */
  wideOnly?: boolean;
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
  onRowClick?: (row: T, event: MouseEvent | KeyboardEvent) => void;
  /** renderDetails returns the content to show below a row, or nothing if the row is collapsed. */
  renderDetails?: (row: T) => ComponentChildren;
  empty?: string;
  /** firstRows is the number of rows that are shown until the user requests more. */
  firstRows?: number;
}

const pageSize = 100;

const headingOf = <T,>(c: Column<T>) => c.heading ?? c.name.replace(/^./, first => first.toUpperCase());

/** Table renders sortable rows. It stores the sort order in the URL. */
export function Table<T>({
  rows,
  columns,
  id,
  sort = "",
  name = "sort",
  onRowClick,
  renderDetails,
  empty = "No data.",
  firstRows = pageSize,
}: TableProps<T>) {
  useURL();
  const [rowLimit, setRowLimit] = useState(firstRows);
  const sortParam = getParam(name) || sort;
  const reversed = sortParam.startsWith("-");
  const sortColumn = columns.find(c => c.name === (reversed ? sortParam.slice(1) : sortParam));

  const sorted = useMemo(() => {
    if (!sortColumn) return rows;
    const keyed = rows.map(row => ({ row, key: sortColumn.value(row) }));
    keyed.sort((a, b) => {
      const order =
        typeof a.key === "number" && typeof b.key === "number"
          ? b.key - a.key
          : String(a.key).localeCompare(String(b.key), "en");
      return reversed ? -order : order;
    });
    return keyed.map(k => k.row);
  }, [rows, sortColumn?.name, reversed]);

  if (!rows.length) return <p class="dim">{empty}</p>;
  const ariaSort = (c: Column<T>) =>
    c.name !== sortColumn?.name
      ? "none"
      : (typeof c.value(rows[0]!) === "number") !== reversed
        ? "descending"
        : "ascending";

  return (
    <>
      <table class={onRowClick ? "clickable" : ""}>
        <thead>
          <tr>
            {columns.map(c => (
              <th key={c.name} class={c.wideOnly ? "wide" : ""} title={c.tooltip} aria-sort={ariaSort(c)}>
                <button
                  onClick={() =>
                    setParams({ [name]: c.name === sortColumn?.name && !reversed ? "-" + c.name : c.name }, "replace")
                  }
                >
                  {headingOf(c)}
                </button>
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {sorted.slice(0, rowLimit).map(row => {
            const details = renderDetails?.(row);
            return (
              <Fragment key={id(row)}>
                <tr
                  tabIndex={onRowClick ? 0 : undefined}
                  onClick={onRowClick && (e => onRowClick(row, e))}
                  onKeyDown={
                    onRowClick && (e => e.key === "Enter" && e.target === e.currentTarget && onRowClick(row, e))
                  }
                >
                  {columns.map(c => (
                    <td
                      key={c.name}
                      class={(c.wideOnly ? "wide " : "") + (typeof c.value(row) === "number" ? "number" : "")}
                    >
                      {c.render ? c.render(row) : c.value(row)}
                    </td>
                  ))}
                </tr>
                {details && (
                  <tr class="open">
                    <td colSpan={columns.length}>{details}</td>
                  </tr>
                )}
              </Fragment>
            );
          })}
        </tbody>
      </table>
      {sorted.length > rowLimit && (
        <button class="more" onClick={() => setRowLimit(rowLimit + 5 * pageSize)}>
          Show more ({formatExact(sorted.length - rowLimit)} remaining)
        </button>
      )}
    </>
  );
}
