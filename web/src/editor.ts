// The query editor: CodeMirror with the PromQL mode of Prometheus. Only the Query page loads this bundle.
import {
  acceptCompletion,
  autocompletion,
  closeBrackets,
  closeBracketsKeymap,
  closeCompletion,
  completionStatus,
  selectedCompletion,
  selectedCompletionIndex,
  startCompletion,
  type CompletionContext,
  type CompletionResult,
} from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap, insertNewlineAndIndent } from "@codemirror/commands";
import { bracketMatching, forceParsing, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { forceLinting, type Diagnostic } from "@codemirror/lint";
import { EditorState, Prec } from "@codemirror/state";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { PromQLExtension } from "@prometheus-io/codemirror-promql";
import { newLintStrategy } from "@prometheus-io/codemirror-promql/dist/esm/lint";
import { labelMatchersToString } from "@prometheus-io/codemirror-promql/dist/esm/parser/matcher";

export * from "./promql";

/** CompletionSource supplies the editor's autocomplete suggestions. */
export interface CompletionSource {
  /** metrics returns metric names. prefix is the text typed so far. */
  metrics(prefix: string): Promise<string[]>;
  /** metadata returns the type and help text of each metric, keyed by metric name. */
  metadata(): Promise<Record<string, { type: string; help: string }[]>>;
  /** labels returns the label names of a metric, or of all metrics if metric is empty. */
  labels(metric: string): Promise<string[]>;
  /** values returns the values of a label in the series that match selector, or in all series if selector is empty. */
  values(label: string, selector: string): Promise<string[]>;
  /** recent returns the query history, newest first. */
  recent(): string[];
}

/** EditorOptions connects the editor to the page. */
export interface EditorOptions {
  names: CompletionSource;
  /** run executes text. isSelection is true if text is only the selected part of the query. */
  run: (text: string, isSelection: boolean) => void;
  /** stop cancels the running query and reports whether one was running. */
  stop: () => boolean;
}

/** Editor controls a mounted query editor. */
export interface Editor {
  text(): string;
  /** set replaces the text. The user can undo the change. */
  set(text: string): void;
  focus(): void;
  /**
   * markError underlines the position of a server-side parse error until the text changes. An empty message
   * removes the mark.
   */
  markError(message: string, line?: number, column?: number): void;
  close(): void;
}

const highlightStyle = HighlightStyle.define([
  { tag: tags.number, color: "var(--number)" },
  { tag: tags.string, color: "var(--string)" },
  { tag: [tags.keyword, tags.modifier], color: "var(--keyword)", fontWeight: "600" },
  { tag: tags.function(tags.variableName), color: "var(--function)" },
  { tag: tags.labelName, color: "var(--label)" },
  { tag: [tags.operator, tags.comment], color: "var(--dim)" },
  { tag: tags.invalid, color: "var(--bad)" },
]);

const theme = EditorView.theme({
  "&": { fontSize: "15px", background: "transparent", color: "var(--text)" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.5", maxHeight: "40vh" },
  ".cm-content": { padding: "9px 8px", caretColor: "var(--accent)" },
  ".cm-placeholder": { color: "var(--dim)", fontFamily: "system-ui, sans-serif" },
  "::selection": { background: "color-mix(in srgb, var(--accent) 26%, transparent) !important" },
  "&.cm-focused .cm-matchingBracket": { background: "var(--soft)", outline: "1px solid var(--line)" },
  ".cm-tooltip": {
    background: "var(--panel)",
    color: "var(--text)",
    border: "1px solid var(--line)",
    borderRadius: "9px",
    overflow: "hidden",
    boxShadow: "0 6px 24px #0003",
    font: "13px/1.45 system-ui, sans-serif",
  },
  ".cm-tooltip-autocomplete.cm-tooltip-below": { marginTop: "12px" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": {
    fontFamily: "var(--mono)",
    fontSize: "13px",
    maxHeight: "17em",
    maxWidth: "min(46em, 92vw)",
  },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { padding: "3px 10px", display: "flex", gap: "14px" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li[aria-selected]": { background: "var(--soft)", color: "var(--text)" },
  ".cm-completionLabel": { flex: "1", overflow: "hidden", textOverflow: "ellipsis" },
  ".cm-completionMatchedText": { textDecoration: "none", color: "var(--accent)", fontWeight: "700" },
  ".cm-completionDetail": {
    fontStyle: "normal",
    fontFamily: "system-ui, sans-serif",
    color: "var(--dim)",
    marginLeft: "auto",
  },
  ".cm-tooltip.cm-completionInfo": { padding: "8px 12px", maxWidth: "30em", overflowWrap: "anywhere" },
  ".cm-diagnostic": { padding: "6px 10px", borderLeft: "3px solid var(--bad)", fontFamily: "system-ui, sans-serif" },
  ".cm-diagnostic-warning": { borderLeftColor: "var(--warn)" },
});

/**
 * recentQueries returns a completion source for the query history. It applies only if the cursor is at the
 * end of the text.
 */
function recentQueries(recent: () => string[]) {
  return (context: CompletionContext): CompletionResult | null => {
    if (context.pos !== context.state.doc.length || (context.pos === 0 && !context.explicit)) return null;
    const options = recent().map((label, i) => ({
      label,
      type: "text",
      detail: "history",
      boost: context.pos ? -60 - i : 99 - i,
    }));
    return options.length ? { from: 0, options, validFor: () => true } : null;
  };
}

/** wantsCompletion reports whether Enter accepts the selected suggestion. Otherwise Enter runs the query. */
function wantsCompletion(state: EditorState): boolean {
  const selected = selectedCompletion(state);
  if (!selected || completionStatus(state) !== "active") return false;
  const before = state.sliceDoc(0, state.selection.main.head);
  const isNameOrValue = selected.type === "constant" || selected.type === "text";
  if (isNameOrValue && before.endsWith(selected.label)) return false;
  if (selectedCompletionIndex(state)) return true; // The user has moved through the list.

  // An unfinished label value can end with any character while its closing quote follows.
  if (isNameOrValue && before.length < state.doc.length) return true;
  // After a closing bracket, a space or a number, the query may be complete.
  return !/([)\]}\s]|(?<![\w:])\d\w*)$/.test(before);
}

/**
 * mount creates an editor in the shadow root of host. In a shadow root CodeMirror needs no <style> element,
 * which the Content Security Policy would block.
 */
export function mount(host: HTMLElement, doc: string, { names, run, stop }: EditorOptions): Editor {
  const root = host.shadowRoot ?? host.attachShadow({ mode: "open" });
  root.replaceChildren();
  let serverErrors: Diagnostic[] = [];
  const linter = newLintStrategy();

  const promql = new PromQLExtension()
    .setLinter({
      promQL: () => async view => {
        // An incomplete syntax tree would be reported as an error.
        forceParsing(view, view.state.doc.length, 1000);
        return serverErrors.length ? serverErrors : linter.promQL()(view);
      },
    })
    .setComplete({
      remote: {
        metricNames: (prefix = "") => names.metrics(prefix),
        metricMetadata: () => names.metadata(),
        labelNames: (metric = "") => names.labels(metric),
        labelValues: (label, metric, matchers) =>
          names.values(label, metric || matchers?.length ? labelMatchersToString(metric ?? "", matchers, label) : ""),
        series: async () => [],
        flags: async () => ({}),
      },
    });

  // Create the source once. CodeMirror would treat a new function as a new source on every keystroke.
  const historyCompletion = [{ autocomplete: recentQueries(names.recent) }];
  const execute = (view: EditorView) => {
    if (wantsCompletion(view.state) && acceptCompletion(view)) return true;
    closeCompletion(view);
    run(view.state.doc.toString(), false);
    return true;
  };

  const runSelection = (view: EditorView) => {
    const { from, to } = view.state.selection.main;
    run(from === to ? view.state.doc.toString() : view.state.sliceDoc(from, to), from !== to);
    return true;
  };

  const view = new EditorView({
    parent: root,
    state: EditorState.create({
      doc,
      extensions: [
        Prec.highest(
          keymap.of([
            { key: "Enter", run: execute },
            { key: "Shift-Enter", run: insertNewlineAndIndent },
            { key: "Mod-Enter", run: runSelection },
            { key: "Tab", run: acceptCompletion },
          ]),
        ),
        autocompletion({ icons: false, activateOnTypingDelay: 0, updateSyncTime: 30, maxRenderedOptions: 60 }),
        history(),
        closeBrackets(),
        bracketMatching(),
        EditorView.lineWrapping,
        syntaxHighlighting(highlightStyle),
        theme,
        placeholder("Enter a PromQL expression. Press Enter to run it, or ↓ for the query history."),
        promql.asExtension(),
        EditorState.languageData.of(() => historyCompletion),
        keymap.of([
          { key: "Escape", run: stop },
          { key: "ArrowDown", run: v => !v.state.doc.length && startCompletion(v) },
          ...closeBracketsKeymap,
          ...defaultKeymap,
          ...historyKeymap,
        ]),
        EditorView.contentAttributes.of({ "aria-label": "Query", autocapitalize: "off", spellcheck: "false" }),
        EditorView.updateListener.of(u => {
          if (u.docChanged) serverErrors = [];
        }),
      ],
    }),
  });

  return {
    text: () => view.state.doc.toString(),
    set(text) {
      if (text !== view.state.doc.toString()) {
        view.dispatch({
          changes: { from: 0, to: view.state.doc.length, insert: text },
          selection: { anchor: text.length },
        });
      }
    },
    focus: () => view.focus(),
    markError(message, line = 1, column = 1) {
      if (!message && !serverErrors.length) return;
      const { doc } = view.state;
      const errorLine = doc.line(Math.min(Math.max(line, 1), doc.lines));
      const from = Math.min(errorLine.from + column - 1, errorLine.to);

      serverErrors = message
        ? [
            {
              from: Math.max(0, from === doc.length ? from - 1 : from),
              to: Math.min(doc.length, from + 1),
              severity: "error",
              message,
            },
          ]
        : [];
      forceLinting(view);
    },
    close() {
      promql.destroy();
      view.destroy();
    },
  };
}
