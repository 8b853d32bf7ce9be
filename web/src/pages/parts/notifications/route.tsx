// The Route preview view. It shows the receivers of an alert with any labels, without sending a notification.
import { ErrorMessage, PropertyList, Text } from "../../../components";
import { useRequest } from "../../../request";
import { getParam, setParams } from "../../../url";
import { LabelChips } from "../alerts/labels";
import { MutedBy, NoReceiver } from "../alerts/routing";
import { Field, useDebounced } from "../form";
import { fetchRoute, type RouteResult } from "./api";
import { parseLabels } from "./matchers";

function Routes({ result }: { result: RouteResult }) {
  if (result.dropped) return <p class="warning">Relabeling drops this alert, so no notifications are sent.</p>;
  if (result.source === "none") return <NoReceiver />;
  return (
    <>
      <p>
        <span class="dim">Routed as</span> <LabelChips labels={result.labels} /> <MutedBy muting={result} />
      </p>
      {result.routes?.map((r, i) => (
        <section key={i} class="panel form">
          <h2>
            <Text>{r.receiver}</Text>
          </h2>
          <MutedBy muting={r} />
          <PropertyList
            items={{
              Integrations: <Text>{r.integrations?.join(", ") || "None, so no notifications are sent"}</Text>,
              Route:
                r.route === "{}" ? (
                  "Default route"
                ) : (
                  <code>
                    <Text>{r.route.replace(/^\{\}\//, "")}</Text>
                  </code>
                ),
              Group: Object.keys(r.group ?? {}).length ? <LabelChips labels={r.group!} /> : "No group labels",
              "Group wait": r.groupWait,
              "Group interval": r.groupInterval,
              "Repeat interval": r.repeatInterval,
            }}
          />
        </section>
      ))}
    </>
  );
}

export function RoutePreview() {
  const text = getParam("labels");
  const ofRule = !getParam("raw");
  const settled = useDebounced(text);
  const labels = parseLabels(settled);
  const { data, failure, reload } = useRequest(
    async signal => (labels && Object.keys(labels).length ? fetchRoute(labels, ofRule, signal) : undefined),
    [settled, ofRule],
  );

  return (
    <>
      <h1>Route preview</h1>
      <div class="panel form">
        <div class="fields">
          <Field
            label="Alert labels"
            mono
            value={text}
            onInput={labels => setParams({ labels }, "replace")}
            placeholder='alertname="TargetDown", severity="page"'
            hint="Enter labels to see the receivers of such an alert. No notification is sent."
            problem={!labels && 'Enter name="value" pairs, separated by commas.'}
          />
        </div>
        <label>
          <input type="checkbox" checked={ofRule} onChange={() => setParams({ raw: ofRule ? 1 : "" })} /> Apply external
          labels and relabeling, as for the alert of a rule
        </label>
      </div>
      <ErrorMessage failure={failure} onRetry={reload} />
      {data && <Routes result={data} />}
    </>
  );
}
