// A query panel: the editor, the statistics and the result of one query.
import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import type { Editor, CompletionSource } from "../../../editor";
import { escapeInvisible } from "../../../format";
import { ErrorMessage, LazyView, useKeys } from "../../../components";
import { isTenantList, usePermission } from "../../../header";
import { pageURL, navigate, getParam } from "../../../url";
import type { NewAlertProps } from "../../newalert";
import { QueryCost } from "./cost";
import { loadEditor, QueryField } from "./field";
import { Hints, EmptyResult } from "./hints";
import type { LabelAction } from "./legend";
import { queryHistory, addToHistory } from "./completion";
import { DisplayOptions } from "./options";
import { ResponseJSON } from "./json";
import { Progress } from "./progress";
import { selectRange } from "./range";
import { ResultView } from "./result";
import { expensiveKind, useQuery } from "./run";
import { updatePanel, readTimeSettings, type PanelState } from "./state";

export interface PanelProps {
  panel: PanelState;
  /** n is the index of the query on the page. */
  n: number;
  names: CompletionSource;
  /** generation changes whenever all queries must run again. */
  generation: number;
  onRerun: () => void;
  onRemove?: (() => void) | undefined;
}

export function Panel({ panel, n, names, generation, onRerun, onRemove }: PanelProps) {
  const resultElement = useRef<HTMLDivElement>(null);
  const field = useRef<Editor | null>(null);
  const [selection, setSelection] = useState("");
  const [hidden, setHidden] = useState<Set<number>>(new Set());
  const expr = selection || panel.expr;

  const run = useQuery(
    panel,
    expr,
    readTimeSettings(),
    () => resultElement.current?.clientWidth ?? innerWidth,
    generation,
    Number(getParam("refresh")),
  );

  const { data: result, failure } = run;
  const mayCreateAlert = usePermission("rules") && !isTenantList();
  const creatingAlert = mayCreateAlert && panel.alert;
  const busy = useDelayedFlag(run.busy && expr.trim() !== "");
  useEffect(() => setSelection(""), [panel.expr]);
  useEffect(() => setHidden(old => (old.size ? new Set() : old)), [result?.expr]);

  const submit = (typed: string, isSelection: boolean, fit = false) => {
    const text = typed.trim();
    addToHistory(text);
    setSelection(isSelection ? text : "");
    if (!isSelection && text !== panel.expr) updatePanel(n, { expr: text, fit });
    else onRerun();
  };

  const runQuery = (text: string) => submit(text, false);
  // If the query has no range yet, the hint writes all of its ranges.
  const applyHint = (text: string) => submit(text, false, panel.fit || !expr.includes("["));
  const onLabel = async (action: LabelAction, label: string, value: string) => {
    const { addMatcher, groupBy } = await loadEditor();
    const text = field.current?.text() ?? panel.expr;
    const next =
      action === "by" ? groupBy(text, label) : addMatcher(text, label, value, action === "only" ? "=" : "!=");
    if (next) submit(next, false, panel.fit && text === panel.expr);
  };

  const onSelectRange = useCallback((start: number, end: number, shift: boolean) => {
    if (shift) navigate(pageURL("", { changed: `${Math.floor(start)}-${Math.ceil(end)}` }));
    else selectRange(start, end);
  }, []);
  useKeys(n ? {} : { "/": () => field.current?.focus(), Escape: run.stop });

  return (
    <section class="panel query" aria-busy={run.busy}>
      <div class="query-input">
        <QueryField
          text={panel.expr}
          names={names}
          editorRef={field}
          onRun={submit}
          onStop={run.stop}
          error={failure?.message ?? ""}
          focus={!panel.expr}
        />
        {busy ? (
          <button class="stop" onClick={run.stop}>
            Stop
          </button>
        ) : (
          <button class="main" onClick={() => submit(field.current?.text() ?? panel.expr, false)}>
            Run
          </button>
        )}
        {onRemove && (
          <button class="plain" title="Remove query" aria-label="Remove query" onClick={onRemove}>
            ✕
          </button>
        )}
      </div>
      <div class="row display-options">
        {!creatingAlert && (
          <DisplayOptions
            panel={panel}
            n={n}
            expr={result?.expr ?? ""}
            names={names}
            onGroupBy={label => void onLabel("by", label, "")}
          />
        )}
        {mayCreateAlert && !panel.alert && result && (
          <button onClick={() => updatePanel(n, { alert: true, view: "graph" })}>Create alert</button>
        )}
        {creatingAlert && <b>New alert</b>}
        <span class="grow" />
        {busy && <Progress key={run.id} id={run.id} since={run.since} />}
        {!busy && !failure && result && <QueryCost result={result} />}
      </div>
      {selection && (
        <p class="dim">
          Result of the selected text: <code>{escapeInvisible(selection)}</code>
        </p>
      )}
      {failure?.kind === expensiveKind ? (
        <p class="hint" role="alert">
          <span>{failure.message}</span>
          <button onClick={run.confirm}>Run anyway</button>
        </p>
      ) : (
        <ErrorMessage
          failure={failure}
          {...(failure && failure.status >= 400 && failure.status < 500 ? {} : { onRetry: onRerun })}
        />
      )}
      <div ref={resultElement} class={busy || failure ? "result old" : "result"}>
        {!panel.expr && n === 0 && <EmptyPanel onRun={runQuery} />}
        {result && <Hints result={result} names={names} onRun={applyHint} />}
        {result?.response && <ResponseJSON response={result.response} />}
        {creatingAlert && (
          <LazyView<NewAlertProps>
            key={getParam("tenant")}
            bundle="newalert"
            props={{
              result: result ?? undefined,
              outdated: result?.expr !== expr,
              onSelectRange,
              onClose: () => updatePanel(n, { alert: false }),
            }}
          />
        )}
        {result &&
          !creatingAlert &&
          !result.response &&
          (result.hasData ? (
            <ResultView
              result={result}
              panel={panel}
              n={n}
              hidden={hidden}
              setHidden={setHidden}
              onSelectRange={onSelectRange}
              onLabel={onLabel}
            />
          ) : (
            <EmptyResult
              expr={result.expr}
              span={result.span}
              names={names}
              onRun={runQuery}
              onSelectRange={selectRange}
            />
          ))}
      </div>
    </section>
  );
}

/**
 * useDelayedFlag returns true once flag has been true for 330 ms. The delay keeps fast queries from causing
 * flicker.
 */
function useDelayedFlag(flag: boolean): boolean {
  const [delayed, setDelayed] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setDelayed(flag), flag ? 330 : 0);
    return () => clearTimeout(timer);
  }, [flag]);
  return flag && delayed;
}

/** EmptyPanel shows the query history while no query is entered. */
function EmptyPanel({ onRun }: { onRun: (expr: string) => void }) {
  const history = queryHistory().slice(0, 8);
  return (
    <div class="empty-panel">
      <p>
        {history.length ? "Query history." : "Enter a metric name or a PromQL expression."}{" "}
        <span class="dim">
          You can also <a href={pageURL("")}>browse all metrics</a>.
        </span>
      </p>
      {history.map(q => (
        <button key={q} class="plain" onClick={() => onRun(q)}>
          <code>{escapeInvisible(q)}</code>
        </button>
      ))}
    </div>
  );
}
