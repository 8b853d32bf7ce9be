// A virtualized grid of tiles. Only rows near the viewport are rendered, because a tenant may have 50,000 metrics.
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { formatCount, escapeInvisible } from "../../../format";
import { useKeys } from "../../../components";

const tileHeight = 168;
const minTileWidth = 272;
const gap = 12;
const headingHeight = 28;

/** Section is a run of consecutive tiles below a heading. An empty title omits the heading. */
export interface Section {
  title: string;
  size: number;
}

/** Row holds the tiles with indexes in [from, to), or a heading and no tiles. Positions are in pixels. */
interface Row {
  top: number;
  bottom: number;
  from: number;
  to: number;
  heading?: Section;
}

/** layOut divides sections into rows of at most `across` tiles. */
function layOut(sections: Section[], across: number): Row[] {
  const rows: Row[] = [];
  const add = (pixels: number, row: Omit<Row, "top" | "bottom">) => {
    const top = (rows.at(-1)?.bottom ?? -gap) + gap;
    rows.push({ ...row, top, bottom: top + pixels });
  };
  let start = 0;
  for (const section of sections) {
    const end = start + section.size;
    if (section.title) add(headingHeight, { from: start, to: start, heading: section });
    for (let from = start; from < end; from += across) add(tileHeight, { from, to: Math.min(end, from + across) });
    start = end;
  }
  return rows;
}

/**
 * Grid renders the tiles near the viewport. It calls children with the index of a tile and whether the tile
 * is visible. The arrow keys move the focus.
 */
export function Grid({
  tileCount,
  sections,
  name,
  children,
}: {
  tileCount: number;
  /** sections divide the tiles. Their sizes must add up to tileCount. */
  sections?: Section[] | undefined;
  name: (n: number) => string;
  children: (n: number, inView: boolean) => ComponentChildren;
}) {
  const host = useRef<HTMLDivElement>(null);
  const pendingFocus = useRef(-1);
  const [view, setView] = useState({ across: 1, first: 0, last: 0 });
  const { across } = view;
  const rows = useMemo(
    () => layOut(sections ?? [{ title: "", size: tileCount }], across),
    [sections, tileCount, across],
  );

  const measureViewport = () => {
    const box = host.current?.getBoundingClientRect();
    if (!box) return;

    const next = {
      across: Math.max(1, Math.floor((box.width + gap) / (minTileWidth + gap))),
      first: Math.max(
        0,
        rows.findLastIndex(row => row.top <= -box.top),
      ),
      last: Math.max(
        0,
        rows.findLastIndex(row => row.top <= innerHeight - box.top),
      ),
    };
    setView(v => (v.across === next.across && v.first === next.first && v.last === next.last ? v : next));
  };

  useLayoutEffect(measureViewport);
  useEffect(() => {
    const observer = new ResizeObserver(measureViewport);
    observer.observe(host.current!);
    addEventListener("scroll", measureViewport, { passive: true });
    addEventListener("resize", measureViewport);
    return () => {
      observer.disconnect();
      removeEventListener("scroll", measureViewport);
      removeEventListener("resize", measureViewport);
    };
  }, [rows]);

  const focus = () => {
    const tile = host.current?.querySelector<HTMLElement>(`[data-n="${pendingFocus.current}"] a`);
    if (!tile) return;
    pendingFocus.current = -1;
    tile.focus({ preventScroll: true });
    tile.scrollIntoView({ block: "nearest" });
  };

  useEffect(() => {
    if (pendingFocus.current >= 0) focus();
  });

  const move = (next: (n: number) => number) => () => {
    const focused = document.activeElement?.closest<HTMLElement>("[data-n]")?.dataset.n;
    const n = focused === undefined ? (rows[view.first]?.from ?? 0) : next(Number(focused));
    pendingFocus.current = Math.max(0, Math.min(tileCount - 1, n));
    focus();
  };

  const vertical = (by: number) => (n: number) => {
    const tileRows = rows.filter(row => !row.heading);
    const i = tileRows.findIndex(row => n < row.to);
    const target = tileRows[i + by];
    return target ? Math.min(target.to - 1, target.from + n - tileRows[i]!.from) : n;
  };

  useKeys({
    ArrowLeft: move(n => n - 1),
    ArrowRight: move(n => n + 1),
    ArrowUp: move(vertical(-1)),
    ArrowDown: move(vertical(1)),
  });

  const first = Math.max(0, view.first - 2);
  const elements = [];

  for (let i = first; i < Math.min(rows.length, view.last + 3); i++) {
    const { from, to, heading } = rows[i]!;
    if (heading) {
      elements.push(
        <h2 key={"\n" + heading.title}>
          <bdi>{escapeInvisible(heading.title)}</bdi> <span class="dim">{formatCount(heading.size, "metric")}</span>
        </h2>,
      );
    }
    for (let n = from; n < to; n++) {
      elements.push(
        <div key={name(n)} data-n={n}>
          {children(n, i >= view.first && i <= view.last)}
        </div>,
      );
    }
  }

  const gridTemplateColumns = `repeat(${across}, minmax(0, 1fr))`;
  return (
    <div class="tiles" ref={host} style={{ height: `${rows.at(-1)?.bottom ?? 0}px` }}>
      <div style={{ gridTemplateColumns, transform: `translateY(${rows[first]?.top ?? 0}px)` }}>{elements}</div>
    </div>
  );
}
