// The Receivers view of the Alerts page. It has its own bundle, because the YAML library is large.
import { useMemo, useState } from "preact/hooks";
import { fetchJSON } from "../api";
import { ButtonGroup, ErrorMessage, Text } from "../components";
import { usePermission } from "../header";
import { useRequest } from "../request";
import { getParam, setParams } from "../url";
import { useAction } from "./parts/form";
import { apiV2, type Delivery, type ViewProps } from "./parts/notifications/api";
import { listReceivers, type Integration, type Receiver } from "./parts/receivers/document";
import { ConfigEditor } from "./parts/receivers/editor";
import { ReceiverForm, TestResult } from "./parts/receivers/form";
import { loadConfig, testReceiver } from "./parts/receivers/store";

export { addReceiver, editIntegration, listReceivers } from "./parts/receivers/document";

const tabs = { "": "Form", yaml: "YAML" };

/** destination describes the target of an integration. It shows only the host of a URL, whose path is a secret. */
function destination({ values: v = {} }: Integration): string {
  const url = v.url || v.api_url || "";
  return v.to || v.channel || (URL.canParse(url) ? new URL(url).host : "");
}

function ReceiverCard({ receiver, onEdit }: { receiver: Receiver; onEdit: (integration: Integration) => void }) {
  const [deliveries, setDeliveries] = useState<Delivery[]>();
  const action = useAction();
  const test = async () => {
    setDeliveries(undefined);
    setDeliveries(await testReceiver(receiver.name));
  };

  return (
    <section class="panel card">
      <div class="row">
        <span class="grow">
          <b>
            <Text maxLength={60}>{receiver.name}</Text>
          </b>
          {receiver.use === "default" && <span class="dim"> · default</span>}
          {receiver.use === "unused" && <span class="warn"> · not used by any route</span>}
        </span>
        {receiver.integrations.length > 0 && (
          <button disabled={action.busy} onClick={() => action.run(test)}>
            {action.busy ? "Sending…" : "Send test"}
          </button>
        )}
      </div>
      {receiver.integrations.map(i => (
        <div key={i.kind + i.index} class="row">
          <span class="dim">
            <Text>{`${i.kind}[${i.index}]`}</Text>
          </span>
          {destination(i) && <Text maxLength={60}>{destination(i)}</Text>}
          <button class="link" onClick={() => (i.values ? onEdit(i) : setParams({ tab: "yaml" }))}>
            {i.values ? "Edit" : "Edit as YAML"}
          </button>
        </div>
      ))}
      {!receiver.integrations.length && <span class="dim">No integrations, so no notifications are sent.</span>}
      {action.error}
      <TestResult deliveries={deliveries} />
    </section>
  );
}

function ReceiverList({ text, onEdit }: { text: string; onEdit: (integration: Integration) => void }) {
  const receivers = useMemo(() => {
    try {
      return listReceivers(text);
    } catch (err) {
      return err as Error;
    }
  }, [text]);
  if (receivers instanceof Error)
    return (
      <p class="error">
        <Text>{receivers.message}</Text>
      </p>
    );

  return (
    <>
      {receivers.map(r => (
        <ReceiverCard key={r.name} receiver={r} onEdit={onEdit} />
      ))}
      <p class="dim">
        {receivers.length
          ? "To rename or remove a receiver, or to change routes, use the YAML tab."
          : "No receivers yet. A receiver sends notifications to Slack, email, a webhook or another service."}
      </p>
    </>
  );
}

function EditableReceivers({ status }: Pick<ViewProps, "status">) {
  const { data: config, failure, reload } = useRequest(loadConfig, []);
  const [editing, setEditing] = useState<Integration>();
  const [saved, setSaved] = useState<{ warning: string }>();
  const tab = getParam("tab") === "yaml" ? "yaml" : "";
  const formOpen = !!editing || !!getParam("add");

  const closeForm = () => {
    setEditing(undefined);
    setParams({ add: "" }, "replace");
    reload();
  };
  const onSaved = (warning: string) => {
    setSaved({ warning });
    if (tab) reload();
    else closeForm();
    status.reload();
  };

  return (
    <div onInput={() => setSaved(undefined)}>
      <div class="row headline">
        <h1>Receivers</h1>
        <ButtonGroup choices={tabs} value={tab} onSelect={tab => setParams({ tab })} label="Editor" />
        <span class="grow" />
        {config && !formOpen && !tab && (
          <button class="main" onClick={() => setParams({ add: 1 })}>
            Add receiver
          </button>
        )}
      </div>
      <ErrorMessage failure={failure} onRetry={reload} />
      {status.data?.source === "operator" && (
        <p class="warning">
          This tenant uses the operator's configuration. If you save your own, the operator's receivers no longer get
          this tenant's alerts.
        </p>
      )}
      {saved && !formOpen && (
        <p class={saved.warning ? "warning" : "success"} role="status">
          Configuration saved. <Text>{saved.warning}</Text>
        </p>
      )}
      {/* Both tabs stay mounted, so that switching between them keeps unsaved input. */}
      <div hidden={!!tab}>
        {config &&
          (formOpen ? (
            <ReceiverForm original={editing} isFirst={!config.text} onSaved={onSaved} onCancel={closeForm} />
          ) : (
            <ReceiverList text={config.text} onEdit={setEditing} />
          ))}
      </div>
      <div hidden={!tab}>{config && <ConfigEditor stored={config} onSaved={onSaved} onReload={reload} />}</div>
    </div>
  );
}

/** ReceiverNames is the view for a client that may not read the configuration, which contains secrets. */
function ReceiverNames() {
  const { data, failure, reload } = useRequest(
    signal => fetchJSON<{ name: string }[]>(apiV2 + "receivers", {}, { signal }),
    [],
  );
  return (
    <>
      <h1>Receivers</h1>
      <ErrorMessage failure={failure} onRetry={reload} />
      {data?.map(r => (
        <section key={r.name} class="panel card">
          <Text>{r.name}</Text>
        </section>
      ))}
      <p class="dim">
        To see or change the configuration, your token needs the permission <code>rules</code>.
      </p>
    </>
  );
}

export default function Receivers({ status }: ViewProps) {
  const mayEdit = usePermission("rules");
  if (mayEdit === undefined) return null;
  return mayEdit ? <EditableReceivers status={status} /> : <ReceiverNames />;
}
