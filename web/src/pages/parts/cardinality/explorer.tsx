// The Series view of the Cardinality page: the top metrics, labels and values of a selector, and their growth.
import { useState } from "preact/hooks";
import { ButtonGroup, ErrorMessage, Text } from "../../../components";
import { formatCompact, formatCount, formatLabelName, formatMatcher, formatPercent } from "../../../format";
import { useRequest } from "../../../request";
import { Table, type Column } from "../../../table";
import { getParam, pageURL, setParams } from "../../../url";
import { Increase, increase, LastQueried, Share } from "./cells";
import { fetchCardinality, fetchGrowth, withMatcher } from "./data";
import type { Cardinality, Change, Growth, LabelCount, MetricUsage, ValueCount } from "./data";
import { fetchDay } from "./day";

const periods = { "1h": "1 hour", "1d": "1 day", "1w": "1 week" };
const periodSeconds = { "1h": 3600, "1d": 86400, "1w": 604800 };

/** maxAutomaticSeries is the largest selection whose growth is computed without a click. */
const maxAutomaticSeries = 50_000;

/** Explorer shows the series of the selector in the URL. Clicking a metric or a value narrows the selector. */
export function Explorer({ usage }: { usage: MetricUsage | undefined }) {
  const selector = getParam("match");
  const focus = getParam("label");
  const day = getParam("day");
  const period = getParam("since") in periods ? (getParam("since") as keyof typeof periods) : "1h";
  const counts = useRequest(
    async signal => ({
      selector,
      ...(await (day ? fetchDay(day, selector, focus, signal) : fetchCardinality(selector, focus, signal))),
    }),
    [selector, focus, day],
  );

  const [confirmed, setConfirmed] = useState<string>();
  const data = counts.data;
  const expensive = data && !data.day && data.series > maxAutomaticSeries && confirmed !== data.selector;
  const growth = useRequest(
    async signal =>
      data && !data.day && !expensive ? fetchGrowth(data.selector, data, periodSeconds[period], signal) : undefined,
    [data, period, expensive],
  );
  const changes = growth.busy ? undefined : growth.data;

  return (
    <>
      <div class="row">
        <input
          key={selector}
          class="find mono"
          defaultValue={selector}
          placeholder='Selector, such as {job="api"}'
          aria-label="Series selector"
          spellcheck={false}
          onChange={e => setParams({ match: e.currentTarget.value.trim() })}
        />
        {selector && <button onClick={() => setParams({ match: "", label: "" })}>Clear</button>}
        <label>
          <span class="dim">Day (UTC) </span>
          <input
            type="date"
            value={day}
            min="2000-01-01"
            max={new Date().toISOString().slice(0, 10)}
            onChange={e => e.currentTarget.validity.valid && setParams({ day: e.currentTarget.value })}
          />
        </label>
        {day && <button onClick={() => setParams({ day: "" })}>Now</button>}
        {day && counts.busy && <span class="dim">Counting…</span>}
        <span class="grow" />
        <span hidden={!!day}>
          <span class="dim">Growth over </span>
          <ButtonGroup
            choices={periods}
            value={period}
            onSelect={since => setParams({ since })}
            label="Growth period"
          />
        </span>
      </div>
      <ErrorMessage failure={counts.failure} onRetry={counts.reload} />
      <ErrorMessage failure={growth.failure} onRetry={growth.reload} />
      {data?.warnings?.map(w => (
        <p key={w} class="warning">
          <Text>{w}</Text>
        </p>
      ))}
      {data && <Summary data={data} growth={changes} period={periods[period]} />}
      {expensive && (
        <p class="dim">
          Computing the growth reads all {formatCompact(data.series)} series several times.{" "}
          <button onClick={() => setConfirmed(data.selector)}>Compute growth</button>
        </p>
      )}
      {data && data.series > 0 && <Tables selector={data.selector} data={data} growth={changes} usage={usage} />}
    </>
  );
}

const sum = (counts: Map<string, number>) => [...counts.values()].reduce((a, b) => a + b, 0);

function Summary({ data, growth, period }: { data: Cardinality; growth: Growth | undefined; period: string }) {
  const noun = data.day ? `series on ${data.day}` : "series in memory";
  if (!data.series) return <p class="dim">No {noun} match.</p>;
  const receiving = growth ? sum(growth.metrics.now) : 0;
  return (
    <p role="status">
      <b>{formatCount(data.series, noun, noun)}</b> in{" "}
      {formatCount(data.metrics.label_values_count, "metric")}, with {formatCount(data.labels.length, "label")}.{" "}
      {growth &&
        `${formatCompact(receiving)} receive samples now. ` +
          (growth.metrics.before.size
            ? `${formatCompact(sum(growth.metrics.before))} did ${period} ago.`
            : `There is no data from ${period} ago to compare with.`)}
    </p>
  );
}

/** valueColumns returns the columns for the values of a label. name is the heading of the first column. */
function valueColumns(name: string, total: number, change: Change | undefined): Column<ValueCount>[] {
  const stale = (v: ValueCount) =>
    change ? Math.max(0, 1 - (change.now.get(v.label_value) ?? 0) / v.series_count) : 0;
  return [
    { name, value: v => v.label_value, render: v => <Text maxLength={80}>{v.label_value}</Text> },
    { name: "series", value: v => v.series_count, render: v => <Share series={v.series_count} total={total} /> },
    {
      name: "growth",
      tooltip: "Change in the number of series that receive samples",
      value: v => increase(change, v.label_value),
      render: v => <Increase change={change} name={v.label_value} />,
    },
    {
      name: "churn",
      tooltip: "Fraction of the series in memory that no longer receive samples",
      wideOnly: true,
      value: stale,
      render: v => <span class={stale(v) >= 0.5 ? "warn" : "dim"}>{change ? formatPercent(stale(v)) : "–"}</span>,
    },
  ];
}

function labelColumns({ series, focus }: Cardinality, growth: Growth | undefined): Column<LabelCount>[] {
  const changeOf = (l: LabelCount) => (growth?.comparedLabels.includes(l.label_name) ? growth.labels : undefined);
  return [
    {
      name: "label",
      value: l => l.label_name,
      render: l => (
        <span class={l === focus ? "focus" : ""}>
          <Text maxLength={60}>{l.label_name}</Text>
        </span>
      ),
    },
    {
      name: "values",
      value: l => l.label_values_count,
      render: l => (l.approximate ? "≈ " : "") + formatCompact(l.label_values_count),
    },
    {
      name: "growth",
      tooltip: "Change in the number of values",
      value: l => increase(changeOf(l), l.label_name),
      render: l => <Increase change={changeOf(l)} name={l.label_name} />,
    },
    {
      name: "series",
      tooltip: "Series that have the label",
      wideOnly: true,
      value: l => l.series_count ?? 0,
      render: l => (l.series_count ? <Share series={l.series_count} total={series} /> : <span class="dim">–</span>),
    },
  ];
}

interface TablesProps {
  selector: string;
  data: Cardinality;
  growth: Growth | undefined;
  usage: MetricUsage | undefined;
}

function Tables({ selector, data, growth, usage }: TablesProps) {
  const { metrics, focus } = data;
  const narrow = (label: LabelCount, v: ValueCount) => {
    if (v.series_count === data.series) return; // The matcher would change nothing.
    setParams({ match: withMatcher(selector, formatMatcher(label.label_name, v.label_value)), label: "" });
  };
  // A past day has only names and counts.
  const available = <T,>(columns: Column<T>[]) => (data.day ? columns.slice(0, 2) : columns);
  const uses = new Map(usage?.metrics.map(m => [m.name, m]));
  const lastQueried: Column<ValueCount> = {
    name: "last queried",
    wideOnly: true,
    value: v => uses.get(v.label_value)?.last_queried ?? "",
    render: v =>
      uses.has(v.label_value) ? <LastQueried use={uses.get(v.label_value)!} /> : <span class="dim">–</span>,
  };

  return (
    <div class="tables">
      <section class="across">
        <Heading title="Metrics" label={metrics} selector={selector} />
        <Table
          rows={metrics.cardinality ?? []}
          columns={available([...valueColumns("metric", data.series, growth?.metrics), lastQueried])}
          id={v => v.label_value}
          name="metrics"
          sort="series"
          firstRows={10}
          onRowClick={v => narrow(metrics, v)}
        />
      </section>
      <section>
        <h2>Labels</h2>
        <Table
          rows={data.labels}
          columns={available(labelColumns(data, growth))}
          id={l => l.label_name}
          name="labels"
          sort="values"
          firstRows={10}
          empty="The series have no labels."
          onRowClick={l => setParams({ label: l.label_name })}
        />
      </section>
      {focus && (
        <section>
          <Heading title={`Values of ${focus.label_name}`} label={focus} selector={selector} />
          <Table
            rows={focus.cardinality ?? []}
            columns={available(valueColumns("value", data.series, growth?.values))}
            id={v => v.label_value}
            name="values"
            sort="series"
            firstRows={10}
            onRowClick={v => narrow(focus, v)}
          />
        </section>
      )}
    </div>
  );
}

/** Heading names a table of label values, and links to a graph of their series counts. */
function Heading({ title, label, selector }: { title: string; label: LabelCount; selector: string }) {
  const shown = label.cardinality?.length ?? 0;
  const day = getParam("day");
  const range = { "g0.range_input": day ? "1d" : "6h", "g0.end_input": day && `${day} 23:59:59` };
  const expr = `topk(10, count by (${formatLabelName(label.label_name)}) (${selector || '{__name__!=""}'}))`;
  return (
    <h2>
      <Text maxLength={60}>{title}</Text>{" "}
      <small class="dim">
        {shown < label.label_values_count && `largest ${shown} of ${formatCompact(label.label_values_count)} · `}
        <a href={pageURL("graph", { "g0.expr": expr, ...range })}>Graph</a>
      </small>
    </h2>
  );
}
