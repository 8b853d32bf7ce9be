// The form that adds a receiver or edits one of its integrations.
import { useState } from "preact/hooks";
import { ButtonGroup, Text } from "../../../components";
import { Field, Form, SelectField, useAction } from "../form";
import { singleLine, type Delivery } from "../notifications/api";
import { matcherText, parseMatchers } from "../notifications/matchers";
import { addReceiver, editIntegration, type Integration } from "./document";
import { kinds, settings, type Kind } from "./kinds";
import { loadConfig, saveConfig, testReceiver } from "./store";

const uses = { routed: "Alerts that match", default: "Alerts without another route", unused: "No alerts yet" };

/** TestResult shows the outcome of a test notification for each integration. */
export function TestResult({ deliveries }: { deliveries?: Delivery[] }) {
  return (
    <div role="status">
      {deliveries?.length === 0 && (
        <p class="warning">No notification was sent, because the receiver has no integrations.</p>
      )}
      {deliveries?.map(d => (
        <p key={d.integration} class={d.error ? "error" : d.warning ? "warning" : "success"}>
          Test notification {d.error ? "failed" : "delivered"}{" "}
          <Text>{`(${d.integration}). ${singleLine(d.error || d.warning)}`}</Text>
        </p>
      ))}
    </div>
  );
}

interface ReceiverFormProps {
  /** original is the integration to edit. Without it, the form adds a receiver. */
  original?: Integration;
  isFirst: boolean;
  onSaved: (warning: string) => void;
  onCancel: () => void;
}

export function ReceiverForm({ original, isFirst, onSaved, onCancel }: ReceiverFormProps) {
  const [kind, setKind] = useState((original?.kind ?? "slack") as Kind);
  const [name, setName] = useState("");
  const [values, setValues] = useState(original?.values ?? {});
  const [use, setUse] = useState<keyof typeof uses>("routed");
  const [filter, setFilter] = useState("");
  const [tested, setTested] = useState<{ input: string; deliveries: Delivery[] }>();
  const action = useAction();
  const receiver = original?.receiver ?? (name.trim() || kind);
  const input = JSON.stringify([kind, values]);

  // The change is applied to the latest configuration, so that it keeps the changes of other users.
  const build = async (route: Parameters<typeof addReceiver>[4]) => {
    const config = await loadConfig();
    const text = original
      ? editIntegration(config.text, original, values)
      : addReceiver(config.text, receiver, kind, values, route);
    return { ...config, text };
  };
  const test = async () => {
    setTested(undefined);
    setTested({ input, deliveries: await testReceiver(receiver, await build("unused")) });
  };
  const choosesRoute = !original && !isFirst;
  const save = async () => {
    const route = !choosesRoute ? "unused" : use === "routed" ? parseMatchers(filter)?.map(matcherText) : use;
    if (!route?.length) throw new Error('Enter matchers such as name="value", separated by commas.');
    onSaved(await saveConfig(await build(route), "Save again to apply your change to the new version."));
  };

  return (
    <section class="panel form">
      <h2>
        <Text>{original ? `Edit ${receiver} (${kinds[kind]})` : "New receiver"}</Text>
      </h2>
      {!original && <ButtonGroup choices={kinds} value={kind} onSelect={setKind} label="Integration" />}
      <Form class="receiver" onSubmit={() => action.run(save)}>
        <div class="fields">
          {!original && (
            <Field
              label="Name"
              width="half"
              required
              value={name}
              onInput={setName}
              placeholder="team-chat"
              hint={isFirst ? "The first receiver gets all alerts." : ""}
            />
          )}
          {settings[kind].map(({ key, ...field }) => (
            <Field
              key={key}
              {...field}
              width="half"
              value={values[key] ?? ""}
              onInput={value => setValues(old => ({ ...old, [key]: value }))}
            />
          ))}
        </div>
        {choosesRoute && (
          <div class="fields">
            <SelectField label="Receives" choices={uses} value={use} onSelect={setUse} />
            {use === "routed" && (
              <Field
                label="Matchers"
                width="half"
                mono
                required
                value={filter}
                onInput={setFilter}
                placeholder='severity="page"'
                hint="Existing routes take precedence over the new route."
              />
            )}
          </div>
        )}
        {action.error}
        <TestResult deliveries={tested?.input === input ? tested.deliveries : undefined} />
        <div class="row actions">
          <button class="main" disabled={action.busy}>
            Save receiver
          </button>
          <button type="button" disabled={action.busy} onClick={() => action.run(test)}>
            Send test notification
          </button>
          <button type="button" onClick={onCancel}>
            Cancel
          </button>
          {action.busy && <span class="dim">Sending…</span>}
        </div>
      </Form>
    </section>
  );
}
