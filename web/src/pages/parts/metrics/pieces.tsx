// The breakdown dialog. It finds the label values, such as one endpoint, that account for a metric's change.
import { useEffect, useRef } from "preact/hooks";
import { Failure, prometheus, type Result } from "../../../api";
import { useAsk } from "../../../ask";
import { seriesName } from "../../../format";
import { columns } from "../../../graph";
import { Fault, Text } from "../../../parts";
import { Table } from "../../../table";
import { lagOf, split, stored, type Metric } from "../../../tile";
import { at, duration } from "../../../time";
import { measured } from "../../../unit";
import { go, link } from "../../../url";
import { stamp } from "../query/state";
import type { Setting } from "./answers";
import { changeOf, factor, worth, type Change } from "./change";

interface Piece {
  label: string;
  value: string;
  change: Change;
}

/** limits bounds the number of labels in a breakdown and the number of values per label. */
const most = { labels: 12, parts: 100 };

/**
 * fetchBreakdown groups a metric by each of its labels. It returns the label values that changed, with the
 * largest change first.
 */
async function piecesOf(
  metric: Metric,
  { span, where, turns }: Setting,
  range: [number, number],
  signal: AbortSignal,
): Promise<Piece[]> {
  const of = seriesName({ __name__: stored(metric), ...where });
  const { start, end, step } = span;
  const { data: labels } = await prometheus<string[]>("labels", { "match[]": of, start, end }, { signal });
  const found = await Promise.all(
    labels
      .filter(l => !["__name__", "le", "quantile"].includes(l) && !(l in where))
      .slice(0, most.labels)
      .map(async label => {
        const {
          data: { result },
        } = await turns.run(
          () =>
            prometheus<Result>(
              "query_range",
              {
                query: split(metric, label, where, step),
                start,
                end,
                step,
                limit: most.parts,
              },
              { signal },
            ),
          signal,
        );
        if (result.length < 2) return []; // A single value is the same as the whole metric.
        const [times, ...lines] = columns(result, span);
        return lines.map((line, i) => ({
          label,
          value: result[i]!.metric[label] ?? "",
          change: changeOf(times, line, range, lagOf(metric, step)),
        }));
      }),
  );
  return found
    .flat()
    .filter(p => p.change.score >= worth)
    .sort((a, b) => factor(b.change) - factor(a.change));
}

/**
 * Breakdown lists the label values of a metric that changed. Clicking a row opens the Query page with one
 * line per value of that label.
 */
export function Pieces({
  metric,
  setting,
  range,
  onClose,
}: {
  metric: Metric;
  setting: Setting;
  range: [number, number];
  onClose: () => void;
}) {
  const { data, failure, busy } = useAsk(signal => piecesOf(metric, setting, range, signal), [metric.name, ...range]);
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  const write = (v: number | null) => measured(v, metric.unit, metric.kind === "counter");
  const { span, where } = setting;
  const open = ({ label }: Piece) =>
    go(
      link("graph", {
        "g0.expr": split(metric, label, where),
        "g0.range_input": duration(span.end - span.start),
        "g0.end_input": stamp(span.end),
      }),
    );
  return (
    <dialog
      ref={dialog}
      class="pieces"
      onClose={onClose}
      onClick={e => e.target === e.currentTarget && e.currentTarget.close()}
      aria-label="Breakdown by label"
    >
      <h2>
        Changes in <Text most={60}>{metric.name}</Text> by label
      </h2>
      {failure instanceof Failure && <Fault failure={failure} />}
      {busy && <p class="dim">Comparing label values…</p>}
      {data && (
        <Table
          rows={data}
          id={p => JSON.stringify([p.label, p.value])}
          name="part"
          onRow={open}
          empty="No individual label value accounts for the change."
          columns={[
            {
              name: "part", heading: "Label",
              value: p => p.label + p.value,
              show: p => (
                <>
                  <Text most={30}>{p.label}</Text>=
                  <b>
                    <Text most={60}>{p.value || '""'}</Text>
                  </b>
                </>
              ),
            },
            { name: "before", value: p => p.change.before ?? 0, show: p => write(p.change.before) },
            { name: "then", heading: "During", value: p => p.change.inside ?? 0, show: p => write(p.change.inside) },
            {
              name: "since",
              value: p => p.change.since ?? 0,
              show: p => (p.change.since ? at(p.change.since, { hour: "2-digit", minute: "2-digit" }) : "–"),
            },
          ]}
        />
      )}
      <p class="row end">
        <button onClick={() => dialog.current?.close()}>Close</button>
      </p>
    </dialog>
  );
}
