// The form for a silence, with a preview of the alerts that it matches.
import { useState } from "preact/hooks";
import { send, type Labels } from "../../../api";
import { ErrorMessage } from "../../../components";
import { formatCount, formatExact } from "../../../format";
import { whoami } from "../../../header";
import { useRequest } from "../../../request";
import { formatDuration, formatTime, now, parseDuration, parseTime, timeZone } from "../../../time";
import { getParam } from "../../../url";
import { LabelChips } from "../alerts/labels";
import { Field, Form, useAction, useDebounced } from "../form";
import { apiV2, fetchAlerts, storageWarning } from "./api";
import { formatMatchers, matcherText, parseMatchers, type Matcher } from "./matchers";

export interface Silence {
  id: string;
  matchers: Matcher[];
  startsAt: string;
  endsAt: string;
  createdBy: string;
  comment: string;
  annotations?: Labels;
  status: { state: "active" | "pending" | "expired" };
}

const maxPreviewed = 20;
const authorKey = "author";
const maxDuration = 100 * 365 * 86400;

const toSeconds = (time: string) => Date.parse(time) / 1000;
const toRFC3339 = (seconds: number) => new Date(seconds * 1000).toISOString();

/** toInputTime formats a time for a datetime-local input, in the selected time zone. */
const toInputTime = (time: string) =>
  formatTime(toSeconds(time), { dateStyle: "short", timeStyle: "short" }).replace(/(\d+)\/(\d+)\/(\d+), /, "$3-$2-$1T");

/** MatchingAlerts lists the alerts that satisfy a filter. The server matches them, because it uses RE2 syntax. */
export function MatchingAlerts({ filter }: { filter: string }) {
  const { data, failure } = useRequest(
    async signal => {
      const matchers = parseMatchers(filter);
      return matchers?.length ? fetchAlerts(matchers.map(matcherText), signal) : undefined;
    },
    [filter],
  );
  if (!data) return <ErrorMessage failure={failure} />;

  return (
    <div class="form">
      <p role="status">
        <b>Matches {data.length ? formatCount(data.length, "firing alert") : "no firing alerts"}</b>
      </p>
      {data.slice(0, maxPreviewed).map(a => (
        <div key={a.fingerprint} class="panel card">
          <LabelChips labels={a.labels} />
        </div>
      ))}
      {data.length > maxPreviewed && <p class="dim">and {formatExact(data.length - maxPreviewed)} more</p>}
    </div>
  );
}

/** SilenceForm creates a silence, or edits original. If original has expired, the form creates a copy. */
export function SilenceForm({ original, onClose }: { original?: Silence; onClose: (warning?: string) => void }) {
  const [edited] = useState(original?.status.state === "expired" ? undefined : original);
  const started = edited?.status.state === "active";
  const [initial] = useState(() => {
    const length = edited ? toSeconds(edited.endsAt) - (started ? now() : toSeconds(edited.startsAt)) : 7200;
    return {
      filter: original ? formatMatchers(original.matchers) : getParam("filter"),
      start: edited && !started ? toInputTime(edited.startsAt) : "",
      duration: formatDuration(Math.max(1, Math.round(length / 60)) * 60),
      comment: original?.comment ?? getParam("comment"),
      author: edited?.createdBy ?? localStorage.getItem(authorKey),
    };
  });
  const [draft, setDraft] = useState(initial);
  const setter = (name: keyof typeof draft) => (value: string) => setDraft(d => ({ ...d, [name]: value }));
  const identity = useRequest(whoami, []).data;
  const author = draft.author ?? identity?.name ?? "";
  const action = useAction();

  const matchers = parseMatchers(draft.filter);
  const settledFilter = useDebounced(draft.filter);
  const duration = parseDuration(draft.duration.trim());
  const startTime = () => (draft.start ? Math.max(now(), parseTime(draft.start)) : now());
  // The fields are rounded to minutes, so unchanged fields must not replace the stored times.
  const keepsStart = edited && draft.start === initial.start;
  const keepsEnd = keepsStart && draft.duration === initial.duration;
  const endTime = () => (keepsEnd ? toSeconds(edited.endsAt) : startTime() + duration);
  const hasEnd = keepsEnd || (duration > 0 && endTime() < now() + maxDuration);

  const save = async () => {
    const json = {
      id: edited?.id,
      matchers,
      // The server replaces a start in the past with its own time, so a fast browser clock causes no delay.
      startsAt: keepsStart ? edited.startsAt : toRFC3339(draft.start ? startTime() : now() - 86400),
      endsAt: keepsEnd ? edited.endsAt : toRFC3339(endTime()),
      createdBy: author,
      comment: draft.comment,
      annotations: original?.annotations,
    };
    const response = await send(apiV2 + "silences", {}, { method: "POST", json });
    if (draft.author !== initial.author) localStorage.setItem(authorKey, author);
    onClose(await storageWarning(response));
  };

  return (
    <>
      <h1>{edited ? "Edit silence" : "New silence"}</h1>
      <Form onSubmit={() => action.run(save)}>
        <div class="fields">
          <Field
            label="Matchers"
            width="full"
            mono
            required
            value={draft.filter}
            onInput={setter("filter")}
            placeholder='alertname="TargetDown", instance=~"db.*"'
            hint="An alert must satisfy all matchers. The operators are =, !=, =~ and !~."
            problem={!parseMatchers(settledFilter) && 'Enter matchers such as name="value", separated by commas.'}
          />
          {!started && (
            <Field
              label="Start"
              width="half"
              type="datetime-local"
              value={draft.start}
              onInput={setter("start")}
              hint={`Leave empty to start now. Time zone: ${timeZone()}`}
            />
          )}
          <Field
            label={started ? "Duration from now" : "Duration"}
            width={started ? "full" : "half"}
            required
            value={draft.duration}
            onInput={setter("duration")}
            hint={hasEnd ? `Ends ${formatTime(endTime())}` : ""}
            problem={!hasEnd && "Enter a duration such as 30m, 2h or 1d."}
          />
          <Field
            label="Comment"
            width="half"
            required
            value={draft.comment}
            onInput={setter("comment")}
            placeholder="Reason for the silence"
          />
          <Field
            label="Created by"
            width="half"
            required
            value={author}
            onInput={setter("author")}
            placeholder="Your name"
          />
        </div>
        {action.error}
        <div class="row actions">
          <button class="main" disabled={action.busy || !matchers?.length || !hasEnd}>
            Save silence
          </button>
          <button type="button" onClick={() => onClose()}>
            Cancel
          </button>
        </div>
      </Form>
      <MatchingAlerts filter={settledFilter} />
    </>
  );
}
