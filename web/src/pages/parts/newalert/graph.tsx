// A graph with a threshold that the user can move by mouse, touch or keyboard.
import { useCallback, useMemo, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import type { Series } from "../../../api";
import { formatCompact } from "../../../format";
import type { QueryRange } from "../../../graph";
import { Plot, type PlotProps } from "../query/plot";
import { maxDrawnSeries } from "../query/run";

/** Frame is the plotting area in CSS pixels, with the range of its value axis. */
interface Frame {
  left: number;
  top: number;
  width: number;
  height: number;
  min: number;
  max: number;
}

interface GraphProps extends Pick<PlotProps, "onSelectRange" | "receivedAt"> {
  rows: Series[];
  span: QueryRange;
  operator: string;
  /** threshold is NaN if there is none. */
  threshold: number;
  onChange: (threshold: number) => void;
}

const stepsByKey: Record<string, number> = {
  ArrowUp: 1,
  ArrowRight: 1,
  ArrowDown: -1,
  ArrowLeft: -1,
  PageUp: 10,
  PageDown: -10,
};

export function ThresholdGraph({ rows, operator, threshold, onChange, ...plot }: GraphProps) {
  const host = useRef<HTMLDivElement>(null);
  const [frame, setFrame] = useState<Frame>();
  // The axis always includes the threshold. During a drag it includes the previous one, so that it stands still.
  const [dragStart, setDragStart] = useState<number>();
  const lines = useMemo(() => rows.slice(0, maxDrawnSeries).map((row, color) => ({ row, color })), [rows]);
  const visible = Number.isFinite(threshold);

  const measure = useCallback(({ bbox, scales }: uPlot) => {
    const { min, max } = scales.y!;
    const css = (pixels: number) => pixels / devicePixelRatio;
    const area = { left: css(bbox.left), top: css(bbox.top), width: css(bbox.width), height: css(bbox.height) };
    setFrame(min != null && max != null && max > min ? { ...area, min, max } : undefined);
  }, []);

  const handle = ({ left, top, width, height, min, max }: Frame) => {
    const step = 10 ** Math.floor(Math.log10((max - min) / 30));
    const move = (value: number) => onChange(Number((Math.round(value / step) * step).toPrecision(14)));
    const clamp = (fraction: number) => Math.max(0, Math.min(1, fraction));

    const onPointerMove = (e: PointerEvent) => {
      if (dragStart === undefined) return;
      move(max - clamp((e.clientY - host.current!.getBoundingClientRect().top - top) / height) * (max - min));
    };
    const onKeyDown = (e: KeyboardEvent) => {
      const steps = stepsByKey[e.key];
      if (!steps) return;
      e.preventDefault();
      e.stopPropagation(); // The page uses the arrow keys to move the time range.
      move(threshold + steps * step);
    };

    return (
      <div
        class="threshold"
        role="slider"
        tabIndex={0}
        aria-label="Threshold"
        aria-orientation="vertical"
        aria-valuemin={min}
        aria-valuemax={max}
        aria-valuenow={threshold}
        style={{
          left: `${left}px`,
          width: `${width}px`,
          top: `${top + height * clamp((max - threshold) / (max - min))}px`,
        }}
        onPointerDown={e => {
          e.currentTarget.setPointerCapture(e.pointerId);
          setDragStart(threshold);
        }}
        onPointerMove={onPointerMove}
        onLostPointerCapture={() => setDragStart(undefined)}
        onKeyDown={onKeyDown}
      >
        <b>
          {operator} {threshold.toLocaleString("en", { maximumSignificantDigits: 14 })} ⇅
        </b>
      </div>
    );
  };

  return (
    <div class="threshold-graph" ref={host}>
      <Plot
        {...plot}
        lines={lines}
        stacked={false}
        height={270}
        format={formatCompact}
        underlay={measure}
        bound={dragStart ?? (visible ? threshold : undefined)}
      />
      {frame && visible && handle(frame)}
      {!rows.length && <p class="dim">No samples in this time range.</p>}
      {rows.length > lines.length && (
        <p class="dim">The graph shows only the first {lines.length} series. The alert covers all series.</p>
      )}
    </div>
  );
}
