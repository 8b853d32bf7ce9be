// The History view. It lists the latest deliveries with their attempts and errors.
import { ErrorMessage, SearchField, Text } from "../../../components";
import { formatCount } from "../../../format";
import { formatTime } from "../../../time";
import { getParam, setParams } from "../../../url";
import { LabelChips } from "../alerts/labels";
import { singleLine, type Delivery, type ViewProps } from "./api";

const outcome = (d: Delivery) => (d.error ? "Failed" : "Delivered");

function DeliveryCard({ delivery: d }: { delivery: Delivery }) {
  const facts = [
    d.firing && `${d.firing} firing`,
    d.resolved && `${d.resolved} resolved`,
    d.reason,
    formatCount(d.attempts, "attempt"),
    d.member && `from ${d.member}`,
  ];
  return (
    <section class="panel card">
      <div class="row">
        <span class={`dot ${d.error ? "bad" : d.warning ? "warn" : "ok"}`} />
        <span class="grow">
          <b>
            <Text maxLength={60}>{d.receiver}</Text>
          </b>{" "}
          <span class="dim">
            <Text>{d.integration}</Text>
          </span>
        </span>
        <span class={d.error ? "bad" : ""}>
          {outcome(d)} · {formatTime(Date.parse(d.at) / 1000, { dateStyle: "medium", timeStyle: "medium" })}
        </span>
      </div>
      <LabelChips labels={d.group ?? {}} />{" "}
      <span class="dim">
        <Text>{facts.filter(Boolean).join(" · ")}</Text>
      </span>
      {d.error && (
        <p class="error">
          <Text>{singleLine(d.error)}</Text>
        </p>
      )}
      {d.warning && (
        <p class="warning">
          <Text>{singleLine(d.warning)}</Text>
        </p>
      )}
    </section>
  );
}

export function History({ status }: Pick<ViewProps, "status">) {
  const search = getParam("find");
  const words = search.toLowerCase().split(/\s+/);
  const deliveries = status.data?.deliveries ?? [];
  const failed = deliveries.filter(d => d.error).length;
  const found = deliveries.filter(d => {
    const labels = Object.entries(d.group ?? {}).map(l => l.join("="));
    const text = [outcome(d), d.receiver, d.integration, d.error, ...labels].join(" ").toLowerCase();
    return words.every(w => text.includes(w));
  });

  return (
    <>
      <div class="row headline">
        <h1>History</h1>
        {deliveries.length > 0 && !status.failure && (
          <span role="status">
            {deliveries.length - failed} delivered · <span class={failed ? "bad" : ""}>{failed} failed</span>
          </span>
        )}
        <span class="grow" />
        <SearchField value={search} onInput={find => setParams({ find }, "replace")} placeholder="Search deliveries" />
      </div>
      <ErrorMessage failure={status.failure} onRetry={status.reload} />
      {found.map((d, i) => (
        <DeliveryCard key={i} delivery={d} />
      ))}
      {status.data && !status.failure && !found.length && (
        <p class="dim">{deliveries.length ? "No deliveries match the search." : "No notifications were sent yet."}</p>
      )}
    </>
  );
}
