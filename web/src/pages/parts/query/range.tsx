// The time range controls. All queries on the page share one range.
import { Choice } from "../../../parts";
import { at, duration, moment, now, seconds, setUTC, zone } from "../../../time";
import { param, setParams } from "../../../url";
import { move, times } from "./state";

const ranges = ["15m", "1h", "6h", "1d", "7d", "30d"] as const;
type Range = (typeof ranges)[number];
const refreshes = { "": "Refresh off", 5: "Every 5 s", 15: "Every 15 s", 60: "Every 1 min", 300: "Every 5 min" };
/** pan shifts the time range by a fraction of its length, but not past the current time. */
export function pan(share: number) {
  const { range, end = now() } = times();
  move({ end: end + share * range });
}

/** zoom scales the time range around its center. A range that ends now keeps its end. */
export function zoom(by: number) {
  const { range, end } = times();
  const next = Math.max(10, Math.round(range * by));
  move({ range: next, ...(end === undefined ? {} : { end: end + (next - range) / 2 }) });
}

/** selectRange sets the time range to a dragged selection, rounded outward to whole seconds. */
export const show = (start: number, end: number) =>
  move({ range: Math.max(10, Math.ceil(end) - Math.floor(start)), end: Math.ceil(end), step: undefined });

const typed = "such as 14:05, -3h, 2026-03-01, 2026-03-01 14:05, now or Unix seconds";

/** TimeInput is a validated text field for a time or a duration. */
function Typed({
  value,
  label,
  hint,
  read,
  onChange,
}: {
  value: string;
  label: string;
  hint: string;
  read: (text: string) => number;
  onChange: (value: number) => void;
}) {
  const change = (field: HTMLInputElement) => {
    if (field.value.trim() === value) return;
    const found = read(field.value.trim());
    field.setCustomValidity(Number.isNaN(found) ? `Enter ${hint}.` : "");
    if (field.reportValidity()) onChange(found);
  };
  return (
    <input
      class="typed"
      key={value}
      defaultValue={value}
      size={Math.max(4, value.length)}
      aria-label={label}
      title={`${label}: ${hint}`}
      spellcheck={false}
      onInput={e => e.currentTarget.setCustomValidity("")}
      onChange={e => change(e.currentTarget)}
      onFocus={e => e.currentTarget.select()}
    />
  );
}

/** formatInputTime formats a time in a form that parseTime accepts. */
const clock = (time: number) =>
  at(time, { year: "numeric", month: "2-digit", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit" }).replace(
    /^(\d+)\/(\d+)\/(\d+), (.*?)(:00)?$/,
    "$3-$2-$1 $4",
  );

const local = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** RangeToolbar is the toolbar above the query panels. */
export function Range({ onHelp, onZone, onCopy }: { onHelp: () => void; onZone: () => void; onCopy: () => void }) {
  const { range, end, step } = times();
  const start = (end ?? now()) - range;
  const change = (from: number, until: number) =>
    move({ range: until > from ? Math.max(1, Math.round(until - from)) : range, end: until, step: undefined });
  return (
    <div class="row range">
      <Choice
        of={ranges}
        value={ranges.find(r => seconds(r) === range) ?? ("" as Range)}
        label="Time range"
        onChoose={r => move({ range: seconds(r), step: undefined })}
      />
      <span class="choice">
        <button title="Earlier (←)" aria-label="Earlier" onClick={() => pan(-0.5)}>
          ◂
        </button>
        <button title="Later (→)" aria-label="Later" disabled={end === undefined} onClick={() => pan(0.5)}>
          ▸
        </button>
      </span>
      <span class="moments">
        <Typed
          label="From"
          value={end === undefined ? `-${duration(range)}` : clock(start)}
          read={text => (moment(text) < (end ?? now()) ? moment(text) : NaN)}
          hint={`a time before the end, ${typed}`}
          onChange={from => change(from, end ?? now())}
        />
        <span class="dim">to</span>
        <Typed
          label="To"
          value={end === undefined ? "now" : clock(end)}
          read={moment}
          hint={`a time ${typed}`}
          onChange={until => change(end === undefined ? until - range : start, until)}
        />
        {end !== undefined && <button onClick={() => move({ end: undefined })}>Now</button>}
      </span>
      <span class="grow" />
      <label class="dim wide">
        Step{" "}
        <Typed
          label="Step"
          value={step ? duration(step) : "auto"}
          read={text => (/^(auto)?$/.test(text) ? 0 : seconds(text) || NaN)}
          hint="a duration such as 15s or 5m, or auto"
          onChange={s => move({ step: s || undefined })}
        />
      </label>
      <select aria-label="Refresh" value={param("refresh")} onChange={e => setParams({ refresh: e.currentTarget.value })}>
        {Object.entries(refreshes).map(([s, name]) => (
          <option key={s} value={s}>
            {name}
          </option>
        ))}
      </select>
      {local !== "UTC" && (
        <button
          title="Switch between UTC and the browser time zone"
          onClick={() => {
            setUTC(zone() !== "UTC");
            onZone();
          }}>
          {zone()}
        </button>
      )}
      <button title="Copy a link with an absolute time range (y)" onClick={onCopy}>
        Copy permalink
      </button>
      <button class="wide" title="Keyboard shortcuts (?)" aria-label="Keyboard shortcuts" onClick={onHelp}>
        ?
      </button>
    </div>
  );
}
