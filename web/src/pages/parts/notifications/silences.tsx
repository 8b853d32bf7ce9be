// The Silences view. It lists, creates, edits and expires silences.
import { useState } from "preact/hooks";
import { fetchJSON, send } from "../../../api";
import { ConfirmButton, ErrorMessage, SearchField, Text } from "../../../components";
import { formatExact } from "../../../format";
import { usePermission } from "../../../header";
import { useRequest } from "../../../request";
import { getParam, navigate, pageURL, setParams } from "../../../url";
import { formatEventTime } from "../alerts/rules";
import { apiV2, singleLine, storageWarning } from "./api";
import { formatMatchers } from "./matchers";
import { MatchingAlerts, SilenceForm, type Silence } from "./silenceform";

const states = ["active", "pending", "expired"];
const maxRows = 200;

interface CardProps {
  silence: Silence;
  mayEdit?: boolean;
  onExpired: (warning: string) => void;
}

function SilenceCard({ silence: s, mayEdit, onExpired }: CardProps) {
  const { state } = s.status;
  const [start, end] = [s.startsAt, s.endsAt].map(formatEventTime);
  const period = { active: `Active until ${end}`, pending: `From ${start} to ${end}`, expired: `Expired ${end}` }[
    state
  ];
  const expire = async () =>
    onExpired(
      await storageWarning(await send(`${apiV2}silence/${encodeURIComponent(s.id)}`, {}, { method: "DELETE" })),
    );

  return (
    <section class="panel card">
      <div class="row">
        <span class={`dot ${{ active: "ok", pending: "warn", expired: "" }[state]}`} />
        <code class="grow">
          <Text maxLength={400}>{formatMatchers(s.matchers)}</Text>
        </code>
      </div>
      <div class="row">
        <span class="grow">
          <Text maxLength={400}>{singleLine(s.comment)}</Text>
          <div class="dim">
            {period} · <Text maxLength={60}>{s.createdBy}</Text>
          </div>
        </span>
        {mayEdit && (
          <button onClick={() => setParams({ silence: s.id, edit: 1 })}>
            {state === "expired" ? "Recreate" : "Edit"}
          </button>
        )}
        {mayEdit && state !== "expired" && (
          <ConfirmButton
            name="Expire"
            description="Expire this silence? Notifications for the matching alerts will resume."
            onConfirm={expire}
          />
        )}
      </div>
    </section>
  );
}

export function Silences() {
  const id = getParam("silence");
  const search = getParam("find");
  const mayEdit = usePermission("silence");
  const [warning, setWarning] = useState("");
  const { data, failure, reload } = useRequest(
    signal => fetchJSON<Silence[]>(apiV2 + "silences", {}, { signal }),
    [],
    15,
  );
  const selected = data?.find(s => s.id === id);
  const listURL = pageURL("alerts", { view: "silences" });
  const showList = (warning = "") => {
    setWarning(warning);
    reload();
    navigate(listURL);
  };

  if (id === "new" || (selected && getParam("edit"))) {
    if (mayEdit === undefined) return null;
    if (!mayEdit)
      return (
        <p class="error">
          To change silences, your token needs the permission <code>silence</code>.
        </p>
      );
    return <SilenceForm key={id + getParam("filter")} original={selected} onClose={showList} />;
  }

  const words = search.toLowerCase().split(/\s+/);
  const found = (data ?? [])
    .filter(s => {
      const text = [formatMatchers(s.matchers), s.comment, s.createdBy, s.status.state].join(" ").toLowerCase();
      return id ? s === selected : words.every(w => text.includes(w));
    })
    .sort((a, b) => states.indexOf(a.status.state) - states.indexOf(b.status.state));
  const empty = id
    ? "This silence does not exist."
    : search
      ? "No silences match the search."
      : "No silences. A silence mutes the matching alerts for a limited time.";

  return (
    <>
      <div class="row headline">
        <h1>Silences</h1>
        {data && (
          <span role="status">
            {states.map(state => `${data.filter(s => s.status.state === state).length} ${state}`).join(" · ")}
          </span>
        )}
        <span class="grow" />
        {id ? (
          <a href={listURL}>Show all</a>
        ) : (
          <SearchField value={search} onInput={find => setParams({ find }, "replace")} placeholder="Search silences" />
        )}
        {mayEdit && (
          <button class="main" onClick={() => setParams({ silence: "new" })}>
            New silence
          </button>
        )}
      </div>
      <ErrorMessage failure={failure} onRetry={reload} />
      {warning && (
        <p class="warning">
          <Text>{warning}</Text>
        </p>
      )}
      {found.slice(0, maxRows).map(s => (
        <SilenceCard key={s.id} silence={s} mayEdit={mayEdit} onExpired={showList} />
      ))}
      {found.length > maxRows && (
        <p class="dim">{formatExact(found.length - maxRows)} more not shown. Use the search to find them.</p>
      )}
      {data && !found.length && <p class="dim">{empty}</p>}
      {selected && <MatchingAlerts filter={formatMatchers(selected.matchers)} />}
    </>
  );
}
