// The time range controls. All queries on the page share one range.
import { ButtonGroup } from "../../../components";
import { formatTime, formatDuration, parseTime, now, parseDuration, setUTC, timeZone } from "../../../time";
import { getParam, setParams } from "../../../url";
import { updateTimeSettings, readTimeSettings } from "./state";

const ranges = ["15m", "1h", "6h", "1d", "7d", "30d", "90d", "1y"] as const;
type QuickRange = (typeof ranges)[number];
const refreshes = { "": "Refresh off", 5: "Every 5 s", 15: "Every 15 s", 60: "Every 1 min", 300: "Every 5 min" };
/** pan shifts the time range by a fraction of its length, but not past the current time. */
export function pan(fraction: number) {
  const { range, end = now() } = readTimeSettings();
  updateTimeSettings({ end: end + fraction * range });
}

/** zoom scales the time range around its center. A range that ends now keeps its end. */
export function zoom(factor: number) {
  const { range, end } = readTimeSettings();
  const next = Math.max(10, Math.round(range * factor));
  updateTimeSettings({ range: next, ...(end === undefined ? {} : { end: end + (next - range) / 2 }) });
}

/** selectRange sets the time range to a dragged selection, rounded outward to whole seconds. */
export const selectRange = (start: number, end: number) =>
  updateTimeSettings({ range: Math.max(10, Math.ceil(end) - Math.floor(start)), end: Math.ceil(end), step: undefined });

const timeExamples = "such as 14:05, -3h, 2026-03-01, 2026-03-01 14:05, now or Unix seconds";

/** TimeInput is a validated text field for a time or a duration. */
function TimeInput({
  value,
  label,
  hint,
  parse,
  onChange,
}: {
  value: string;
  label: string;
  hint: string;
  parse: (text: string) => number;
  onChange: (value: number) => void;
}) {
  const change = (field: HTMLInputElement) => {
    if (field.value.trim() === value) return;
    const parsed = parse(field.value.trim());
    field.setCustomValidity(Number.isNaN(parsed) ? `Enter ${hint}.` : "");
    if (field.reportValidity()) onChange(parsed);
  };
  return (
    <input
      class="time-input"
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
const formatInputTime = (time: number) =>
  formatTime(time, {
    year: "numeric",
    month: "2-digit",
    day: "2-digit",
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
  }).replace(/^(\d+)\/(\d+)\/(\d+), (.*?)(:00)?$/, "$3-$2-$1 $4");

const localZone = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** RangeToolbar is the toolbar above the query panels. */
export function RangeToolbar({
  onHelp,
  onZone,
  onCopy,
}: {
  onHelp: () => void;
  onZone: () => void;
  onCopy: () => void;
}) {
  const { range, end, step } = readTimeSettings();
  const start = (end ?? now()) - range;
  const change = (from: number, until: number) =>
    updateTimeSettings({
      range: until > from ? Math.max(1, Math.round(until - from)) : range,
      end: until,
      step: undefined,
    });

  return (
    <div class="row range">
      <ButtonGroup
        choices={ranges}
        value={ranges.find(r => parseDuration(r) === range) ?? ("" as QuickRange)}
        label="Time range"
        onSelect={r => updateTimeSettings({ range: parseDuration(r), step: undefined })}
      />
      <span class="choice">
        <button title="Earlier (←)" aria-label="Earlier" onClick={() => pan(-0.5)}>
          ◂
        </button>
        <button title="Later (→)" aria-label="Later" disabled={end === undefined} onClick={() => pan(0.5)}>
          ▸
        </button>
      </span>
      <span class="time-inputs">
        <TimeInput
          label="From"
          value={end === undefined ? `-${formatDuration(range)}` : formatInputTime(start)}
          parse={text => (parseTime(text) < (end ?? now()) ? parseTime(text) : NaN)}
          hint={`a time before the end, ${timeExamples}`}
          onChange={from => change(from, end ?? now())}
        />
        <span class="dim">to</span>
        <TimeInput
          label="To"
          value={end === undefined ? "now" : formatInputTime(end)}
          parse={parseTime}
          hint={`a time ${timeExamples}`}
          onChange={until => change(end === undefined ? until - range : start, until)}
        />
        {end !== undefined && <button onClick={() => updateTimeSettings({ end: undefined })}>Now</button>}
      </span>
      <span class="grow" />
      <label class="dim wide">
        Step{" "}
        <TimeInput
          label="Step"
          value={step ? formatDuration(step) : "auto"}
          parse={text => (/^(auto)?$/.test(text) ? 0 : parseDuration(text) || NaN)}
          hint="a duration such as 15s or 5m, or auto"
          onChange={s => updateTimeSettings({ step: s || undefined })}
        />
      </label>
      <select
        aria-label="Refresh"
        value={getParam("refresh")}
        onChange={e => setParams({ refresh: e.currentTarget.value })}
      >
        {Object.entries(refreshes).map(([s, name]) => (
          <option key={s} value={s}>
            {name}
          </option>
        ))}
      </select>
      {localZone !== "UTC" && (
        <button
          title="Switch between UTC and the browser time zone"
          onClick={() => {
            setUTC(timeZone() !== "UTC");
            onZone();
          }}
        >
          {timeZone()}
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
