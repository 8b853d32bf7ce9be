// The YAML tab. It edits alertmanager.yml and the template files as text.
import { useState } from "preact/hooks";
import { Text } from "../../../components";
import { Form, useAction } from "../form";
import { saveConfig, type Config } from "./store";

function FileField({ name, text, onInput }: { name: string; text: string; onInput: (text: string) => void }) {
  // The server's error messages refer to line numbers.
  const [line, setLine] = useState(1);
  const showLine = ({ currentTarget: area }: { currentTarget: HTMLTextAreaElement }) =>
    setLine(area.value.slice(0, area.selectionStart).split("\n").length);

  return (
    <label class="full">
      <span>
        <Text>{name}</Text>
      </span>
      <textarea
        class="mono"
        rows={Math.min(20, text.split("\n").length + 4)}
        spellcheck={false}
        autocapitalize="off"
        value={text}
        onKeyUp={showLine}
        onClick={showLine}
        onInput={e => onInput(e.currentTarget.value)}
      />
      <small class="dim">Line {line}</small>
    </label>
  );
}

interface EditorProps {
  stored: Config;
  onSaved: (warning: string) => void;
  onReload: () => void;
}

export function ConfigEditor({ stored, onSaved, onReload }: EditorProps) {
  // The draft keeps the ETag that it started from, even if a newer version is loaded in the meantime.
  const [draft, setDraft] = useState<Config>();
  const [newFile, setNewFile] = useState("");
  const action = useAction();
  const config = draft ?? stored;

  const setTemplate = (name: string, text: string) =>
    setDraft({ ...config, templates: { ...config.templates, [name]: text } });
  const canAdd = !!newFile && !Object.hasOwn(config.templates, newFile);
  const addTemplate = () => {
    setTemplate(newFile, "");
    setNewFile("");
  };
  const save = async () => {
    const kept = Object.entries(config.templates).filter(([name, text]) => text || stored.templates[name] === "");
    const advice = "Copy your changes, select Discard changes, and apply them again.";
    onSaved(await saveConfig({ ...config, templates: Object.fromEntries(kept) }, advice));
    setDraft(undefined);
  };
  const discard = async () => {
    setDraft(undefined);
    onReload();
  };

  return (
    <Form onSubmit={() => action.run(save)}>
      <div class="fields" inert={action.busy}>
        <FileField name="alertmanager.yml" text={config.text} onInput={text => setDraft({ ...config, text })} />
        {Object.entries(config.templates).map(([name, text]) => (
          <FileField key={name} name={name} text={text} onInput={text => setTemplate(name, text)} />
        ))}
      </div>
      <div class="row">
        <input
          aria-label="Name of a new template file"
          placeholder="slack.tmpl"
          size={14}
          value={newFile}
          onKeyDown={e => {
            if (e.key !== "Enter") return;
            e.preventDefault(); // Enter would save the unfinished draft.
            if (canAdd) addTemplate();
          }}
          onInput={e => setNewFile(e.currentTarget.value.trim())}
        />
        <button type="button" disabled={!canAdd} onClick={addTemplate}>
          Add template file
        </button>
        <small class="dim">To remove a template file, clear its text.</small>
      </div>
      {action.error}
      <div class="row actions">
        <button class="main" disabled={!draft || action.busy}>
          Save configuration
        </button>
        <button type="button" disabled={!draft || action.busy} onClick={() => action.run(discard)}>
          Discard changes
        </button>
      </div>
    </Form>
  );
}
