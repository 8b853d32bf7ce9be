// A query panel: the editor, the statistics and the result of one query.
import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import type { Editor, Names } from "../../../editor";
import { visible } from "../../../format";
import { Fault, useKeys } from "../../../parts";
import { link, go, param } from "../../../url";
import { Cost } from "./cost";
import { editor, Field } from "./field";
import { Hints, Nothing } from "./hints";
import type { Change } from "./legend";
import { recent, remember } from "./names";
import { How } from "./how";
import { ResponseJSON } from "./json";
import { Progress } from "./progress";
import { show } from "./range";
import { ResultOf } from "./result";
import { expensive, useRun } from "./run";
import { change, times, type One } from "./state";

export interface PanelProps {
  one: One;
  /** n is the index of the query on the page. */
  n: number;
  names: Names;
  /** generation changes whenever all queries must run again. */
  turn: number;
  onTurn: () => void;
  onRemove?: (() => void) | undefined;
}

export function Panel({ one, n, names, turn, onTurn, onRemove }: PanelProps) {
  const place = useRef<HTMLDivElement>(null);
  const field = useRef<Editor | null>(null);
  const [part, setPart] = useState("");
  const [hidden, setHidden] = useState<Set<number>>(new Set());
  const expr = part || one.expr;
  const run = useRun(one, expr, times(), () => place.current?.clientWidth ?? innerWidth, turn, Number(param("refresh")));
  const { data: shown, failure } = run;
  const busy = useLate(run.busy && expr.trim() !== "");
  useEffect(() => setPart(""), [one.expr]);
  useEffect(() => setHidden(old => (old.size ? new Set() : old)), [shown?.expr]);

  const ask = (typed: string, marked: boolean) => {
    const text = typed.trim();
    remember(text);
    setPart(marked ? text : "");
    if (!marked && text !== one.expr) change(n, { expr: text });
    else onTurn();
  };
  const again = (text: string) => ask(text, false);
  const onLabel = async (what: Change, label: string, value: string) => {
    const { narrow, split } = await editor();
    const text = field.current?.text() ?? one.expr;
    const next = what === "by" ? split(text, label) : narrow(text, label, value, what === "only" ? "=" : "!=");
    if (next) again(next);
  };
  const onSpan = useCallback((start: number, end: number, shift: boolean) => {
    if (shift) go(link("", { changed: `${Math.floor(start)}-${Math.ceil(end)}` }));
    else show(start, end);
  }, []);
  useKeys(n ? {} : { "/": () => field.current?.focus(), Escape: run.stop });
  return (
    <section class="panel query" aria-busy={run.busy}>
      <div class="ask">
        <Field
          text={one.expr}
          names={names}
          field={field}
          onRun={ask}
          onStop={run.stop}
          fault={failure?.message ?? ""}
          focus={!one.expr}
        />
        {busy ? (
          <button class="stop" onClick={run.stop}>
            Stop
          </button>
        ) : (
          <button class="main" onClick={() => ask(field.current?.text() ?? one.expr, false)}>
            Run
          </button>
        )}
        {onRemove && (
          <button class="plain" title="Remove query" aria-label="Remove query" onClick={onRemove}>
            ✕
          </button>
        )}
      </div>
      <div class="row how">
        <How one={one} n={n} expr={shown?.expr ?? ""} names={names} onSplit={label => void onLabel("by", label, "")} />
        <span class="grow" />
        {busy && <Progress key={run.id} id={run.id} since={run.since} />}
        {!busy && !failure && shown && <Cost of={shown} />}
      </div>
      {part && (
        <p class="dim">
          Result of the selected text: <code>{visible(part)}</code>
        </p>
      )}
      {failure?.kind === expensive ? (
        <p class="hint" role="alert">
          <span>{failure.message}</span>
          <button onClick={run.agree}>Run anyway</button>
        </p>
      ) : (
        <Fault failure={failure} {...(failure && failure.status >= 400 && failure.status < 500 ? {} : { again: onTurn })} />
      )}
      <div ref={place} class={busy || failure ? "result old" : "result"}>
        {!one.expr && n === 0 && <Begin onAsk={again} />}
        {shown && <Hints of={shown} names={names} onAsk={again} />}
        {shown?.response && <ResponseJSON of={shown.response} />}
        {shown &&
          !shown.response &&
          (shown.found ? (
            <ResultOf shown={shown} one={one} n={n} hidden={hidden} setHidden={setHidden} onSpan={onSpan} onLabel={onLabel} />
          ) : (
            <Nothing expr={shown.expr} span={shown.span} names={names} onAsk={again} onSpan={show} />
          ))}
      </div>
    </section>
  );
}

/**
 * useDelayedFlag returns true once flag has been true for 330 ms. The delay keeps fast queries from causing
 * flicker.
 */
function useLate(now: boolean): boolean {
  const [late, setLate] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setLate(now), now ? 330 : 0);
    return () => clearTimeout(timer);
  }, [now]);
  return now && late;
}

/** EmptyPanel shows the query history while no query is entered. */
function Begin({ onAsk }: { onAsk: (expr: string) => void }) {
  const last = recent().slice(0, 8);
  return (
    <div class="begin">
      <p>
        {last.length ? "Query history." : "Enter a metric name or a PromQL expression."}{" "}
        <span class="dim">
          You can also <a href={link("")}>browse all metrics</a>.
        </span>
      </p>
      {last.map(q => (
        <button key={q} class="plain" onClick={() => onAsk(q)}>
          <code>{visible(q)}</code>
        </button>
      ))}
    </div>
  );
}
