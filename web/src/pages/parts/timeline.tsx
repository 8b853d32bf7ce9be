// The storage timeline, which draws rows of bars over time. Dragging zooms, and clicking selects the nearest bar.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { formatTime, timeZone } from "../../time";
import type { Range } from "./inventory";

export interface Bar extends Range {
  id: string;
  /** cssClass selects the color of the bar. */
  cssClass: string;
  /** text returns the one-line description that is shown on hover. */
  text: () => string;
}

export interface Row {
  name: string;
  /** shortName replaces name on narrow screens. */
  shortName: string;
  bars: Bar[];
}

/** Mark is a highlighted time range that spans all rows. */
export interface Mark extends Range {
  cssClass: string;
  /** name is the label below the mark. */
  name: string;
  text: () => string;
}

const [barHeight, minLaneHeight, maxLanes, rowGap, axisHeight] = [24, 7, 6, 9, 30];

/** assignLanes places overlapping bars in separate lanes of a row. If all lanes are taken, bars share the last lane. */
function assignLanes(bars: Bar[]): { bar: Bar; lane: number }[] {
  const ends: number[] = [];
  return [...bars]
    .sort((a, b) => a.min_time - b.min_time)
    .map(bar => {
      let lane = ends.findIndex(end => end <= bar.min_time);
      if (lane < 0) lane = Math.min(ends.length, maxLanes - 1);
      ends[lane] = Math.max(ends[lane] ?? -Infinity, bar.max_time);
      return { bar, lane };
    });
}

/** layout computes the vertical position and height of each row and bar. */
function layout(rows: Row[]) {
  let y = 4;
  const all = rows.map(row => {
    const bars = assignLanes(row.bars);
    const lanes = Math.max(1, ...bars.map(b => b.lane + 1));
    const height = Math.max(barHeight, lanes * (minLaneHeight + 1));

    const placedRow = {
      row,
      y,
      height,
      bars: bars.map(({ bar, lane }) => ({
        bar,
        y: y + (lane * height) / lanes,
        height: height / lanes - (lanes > 1 ? 1 : 0),
      })),
    };

    y += height + rowGap;
    return placedRow;
  });
  return { all, height: y };
}

/** ticks returns about maxTicks labeled axis ticks at round calendar times. */
function ticks(from: number, to: number, maxTicks: number): { time: number; label: string }[] {
  const utc = timeZone() === "UTC";
  const start = new Date(from);
  const hour = 3600_000;
  const [y, m, d] = utc
    ? [start.getUTCFullYear(), start.getUTCMonth(), start.getUTCDate()]
    : [start.getFullYear(), start.getMonth(), start.getDate()];
  const date = (...[year, month, day, h]: [number, number, number, number]) =>
    utc ? Date.UTC(year, month, day, h) : new Date(year, month, day, h).getTime();
  const minSpacing = (to - from) / Math.max(1, maxTicks);
  const hours = [1, 2, 3, 6, 12].find(h => h * hour >= minSpacing);
  const days = [1, 2, 7, 14].find(n => n * 24 * hour >= minSpacing);
  const months = [1, 2, 3, 6, 12, 24, 60, 120].find(n => n * 30 * 24 * hour >= minSpacing) ?? 1200;
  const nth = (n: number) =>
    hours
      ? date(y, m, d, n * hours)
      : days
        ? date(y, m, d + n * days, 0)
        : date(y, m - (m % Math.min(12, months)) + n * months, 1, 0);

  const result = [];
  for (let n = 0, time = nth(0); time <= to && n < 1000; time = nth(++n)) {
    const midnight = formatTime(time / 1000, { hour: "2-digit", minute: "2-digit" }) === "00:00";
    const january = formatTime(time / 1000, { month: "numeric" }) === "1";
    const format: Intl.DateTimeFormatOptions =
      hours && !midnight
        ? { hour: "2-digit", minute: "2-digit" }
        : hours || days
          ? { day: "numeric", month: "short" }
          : january || !result.length
            ? { month: "short", year: "numeric" }
            : { month: "short" };
    if (time >= from) result.push({ time, label: formatTime(time / 1000, format) });
  }
  return result;
}

export interface TimelineProps {
  rows: Row[];
  marks: Mark[];
  from: number;
  to: number;
  selectedID: string;
  onSelect: (id: string) => void;
  onZoom: (from: number, to: number) => void;
}

/** Timeline draws the rows between from and to, which are in milliseconds. */
export function Timeline({ rows, marks, from, to, selectedID, onSelect, onZoom }: TimelineProps) {
  const box = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  const [drag, setDrag] = useState<[number, number] | null>(null);
  const [text, setText] = useState("");
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry!.contentRect.width));
    observer.observe(box.current!);
    return () => observer.disconnect();
  }, []);

  const { all, height } = useMemo(() => layout(rows), [rows]);
  const narrow = width < 600;
  const left = narrow ? 52 : 104;
  const plotWidth = Math.max(1, width - left);
  const scale = plotWidth / Math.max(1, to - from);
  const x = (t: number) => left + (Math.min(to, Math.max(from, t)) - from) * scale;
  const time = (px: number) => from + (px - left) / scale;
  const shape = (r: Range) => ({
    x: x(r.min_time),
    width: Math.max(1.5, x(r.max_time) - x(r.min_time) - (x(r.max_time) - x(r.min_time) > 5 ? 1 : 0)),
  });
  const visible = (r: Range) => r.max_time >= from && r.min_time <= to;

  const pointerPosition = (e: PointerEvent) => {
    const r = box.current!.getBoundingClientRect();
    return [Math.min(width, Math.max(left, e.clientX - r.left)), e.clientY - r.top] as const;
  };

  /** nearest returns the bar within 12 pixels of a position. The tolerance makes thin bars selectable by touch. */
  const nearest = (px: number, py: number) => {
    const row = all.find(r => py >= r.y - rowGap / 2 && py < r.y + r.height + rowGap / 2);
    const t = time(px);
    const distance = ({ bar, y, height }: { bar: Bar; y: number; height: number }) =>
      Math.max(0, bar.min_time - t, t - bar.max_time) * scale + Math.max(0, y - py, py - y - height) / 4;
    const best = row?.bars.reduce<(typeof row.bars)[0] | undefined>(
      (a, b) => (a && distance(a) <= distance(b) ? a : b),
      undefined,
    );
    return best && distance(best) < 12 ? best.bar : undefined;
  };

  const move = (e: PointerEvent) => {
    const [px, py] = pointerPosition(e);
    if (drag) setDrag([drag[0], px]);
    else setText((nearest(px, py) ?? marks.find(m => m.min_time <= time(px) && time(px) < m.max_time))?.text() ?? "");
  };

  const drop = (e: PointerEvent) => {
    const [px, py] = pointerPosition(e);
    const start = drag?.[0] ?? px;
    setDrag(null);
    if (Math.abs(px - start) > 6) onZoom(time(Math.min(px, start)), time(Math.max(px, start)));
    else onSelect(nearest(px, py)?.id ?? "");
  };

  const selectedBar = all.flatMap(r => r.bars).find(b => selectedID && b.bar.id === selectedID);
  const svg = useMemo(
    () => (
      // The SVG is memoized, because it may have thousands of bars and pointer moves re-render the component.
      <svg
        width={width}
        height={height + axisHeight}
        role="img"
        aria-label="Timeline of blocks. The table below lists the same blocks."
      >
        <defs>
          <pattern id="hatch" width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">
            <path d="M0 0V6" />
          </pattern>
        </defs>
        {ticks(from, to, plotWidth / (narrow ? 64 : 84)).map((t, i) => (
          <g key={t.time} class="tick">
            <path d={`M${x(t.time)} 0V${height}`} />
            {(i === 0 || x(t.time) < width - 44) && (
              <text x={Math.min(x(t.time), width - 44)} y={height + 14}>
                {t.label}
              </text>
            )}
          </g>
        ))}
        {marks.filter(visible).map(m => (
          <g key={m.cssClass + m.min_time} class={"mark " + m.cssClass}>
            <rect {...shape(m)} y={0} height={height - 2} />
            {shape(m).width > 8 && (
              <text x={shape(m).x + shape(m).width / 2} y={height + 27}>
                {m.name}
              </text>
            )}
          </g>
        ))}
        {all.map(({ row, y, height, bars }) => (
          <g key={row.name}>
            <text class="name" x={0} y={y + Math.min(height, barHeight) / 2 + 4}>
              {narrow ? row.shortName : row.name}
            </text>
            {bars.map(b => (
              <rect
                key={b.bar.id}
                class={"bar " + b.bar.cssClass}
                {...shape(b.bar)}
                y={b.y}
                height={b.height}
                rx={shape(b.bar).width > 8 ? 2 : 0}
              />
            ))}
          </g>
        ))}
        {selectedBar && (
          <rect
            class="selected"
            x={shape(selectedBar.bar).x - 2}
            width={shape(selectedBar.bar).width + 4}
            y={selectedBar.y - 2}
            height={selectedBar.height + 4}
            rx={3}
          />
        )}
      </svg>
    ),
    [all, marks, from, to, width, selectedID],
  );

  return (
    <div
      class="timeline"
      ref={box}
      onPointerDown={e => {
        if (e.button) return;
        box.current!.setPointerCapture(e.pointerId);
        const [px] = pointerPosition(e);
        setDrag([px, px]);
      }}
      onPointerMove={move}
      onPointerUp={drop}
      onPointerCancel={() => setDrag(null)}
      onPointerLeave={() => setText("")}
    >
      {svg}
      {drag && drag[0] !== drag[1] && (
        <i
          class="drag"
          style={`left:${Math.min(...drag)}px;width:${Math.abs(drag[1] - drag[0])}px;height:${height}px`}
        />
      )}
      <p class="readout dim">
        <span>{text || `Drag to zoom. ${narrow ? "Tap" : "Click"} a block for details.`}</span>
        <span>{timeZone()}</span>
      </p>
    </div>
  );
}
