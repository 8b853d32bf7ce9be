// The Unused metrics view of the Cardinality page. It also generates the configuration that drops metrics.
import { useState } from "preact/hooks";
import { ButtonGroup, Copy, Text } from "../../../components";
import { formatCount, formatMatcher, formatPercent, quote } from "../../../format";
import { Table, type Column } from "../../../table";
import { formatRoughDuration, now } from "../../../time";
import { pageURL, setParams } from "../../../url";
import { LastQueried, Share } from "./cells";
import { anyOf, type MetricUsage, type MetricUse } from "./data";

const periods = { "7": "7 days", "30": "30 days", "90": "90 days" };

/** Unused lists the metrics that no recent query has named, largest first. */
export function Unused({ usage, tenant }: { usage: MetricUsage; tenant: string }) {
  const [selected, setSelected] = useState(new Set<string>());
  const unused = usage.metrics.filter(m => m.unused);
  const chosen = unused.filter(m => selected.has(m.name));
  const toggle = ({ name }: MetricUse) =>
    setSelected(before => new Set(before.has(name) ? [...before].filter(n => n !== name) : [...before, name]));

  const columns: Column<MetricUse>[] = [
    {
      name: "metric",
      value: m => m.name,
      render: m => (
        <label>
          <input type="checkbox" checked={selected.has(m.name)} disabled={m.dropped} onChange={() => toggle(m)} />
          <span>
            <Text maxLength={80}>{m.name}</Text> {m.dropped && <span class="dim">already dropped</span>}
          </span>
        </label>
      ),
    },
    {
      name: "series",
      value: m => m.series,
      render: m => (
        <a href={pageURL("cardinality", { match: `{${formatMatcher("__name__", m.name)}}` })}>
          <Share series={m.series} total={usage.series} />
        </a>
      ),
    },
    { name: "last queried", wideOnly: true, value: m => m.last_queried ?? "", render: m => <LastQueried use={m} /> },
  ];

  return (
    <>
      <div class="row">
        <span role="status">
          <b>{formatPercent(usage.series ? usage.unused_series / usage.series : 0)}</b> of the active series, in{" "}
          {formatCount(usage.unused_metrics, "metric")}, were not queried.
        </span>
        <span class="grow" />
        <span>
          <span class="dim">In the last </span>
          <ButtonGroup
            choices={periods}
            value={String(usage.unused_days) as keyof typeof periods}
            onSelect={days => setParams({ days })}
            label="Period without queries"
          />
        </span>
      </div>
      <Caveats usage={usage} />
      <Table
        rows={unused}
        columns={columns}
        id={m => m.name}
        name="unused"
        sort="series"
        firstRows={20}
        empty="Every metric was queried."
      />
      {chosen.length > 0 && <DropConfig metrics={chosen} existing={usage.drop_series} tenant={tenant} />}
      <h2>Drop list</h2>
      {usage.drop_series.length ? (
        <ul class="mono">
          {usage.drop_series.map(selector => (
            <li key={selector}>
              <Text>{selector}</Text>
            </li>
          ))}
        </ul>
      ) : (
        <p class="dim">No series are dropped. Select metrics above to get the configuration that drops them.</p>
      )}
    </>
  );
}

/** Caveats lists the reasons why a metric may be in use although it appears as unused. */
function Caveats({ usage }: { usage: MetricUsage }) {
  const observed = Math.max(0, now() - usage.observed_since / 1000);
  return (
    <>
      {observed < usage.unused_days * 86400 && (
        <p class="warning">
          Queries have been recorded for only {formatRoughDuration(observed)}. A metric that is queried less often
          appears as unused.
        </p>
      )}
      {usage.warnings.map(text => (
        <p key={text} class="warning">
          <Text>{text}</Text>
        </p>
      ))}
      {usage.unnamed.length > 0 && (
        <details class="warning">
          <summary>
            {formatCount(usage.unnamed.length, "selector")} without a metric name may read these metrics.
          </summary>
          {usage.unnamed.map(u => (
            <div key={u.selector}>
              <code>
                <Text maxLength={120}>{u.selector}</Text>
              </code>{" "}
              <LastQueried use={u} />
            </div>
          ))}
        </details>
      )}
    </>
  );
}

const places = { prometheus: "In Prometheus", duramen: "In Duramen" };

/** DropConfig shows the configuration that drops metrics. The page itself never drops anything. */
function DropConfig({ metrics, existing, tenant }: { metrics: MetricUse[]; existing: string[]; tenant: string }) {
  const [place, setPlace] = useState<keyof typeof places>("prometheus");
  const names = metrics.map(m => m.name).sort();
  const yaml = (text: string) => `'${text.replaceAll("'", "''")}'`;
  const selectors = [...existing, ...names.map(name => `{${formatMatcher("__name__", name)}}`)];
  const config = {
    prometheus: `write_relabel_configs:
  - source_labels: [__name__]
    regex: ${quote(anyOf(names))}
    action: drop`,
    duramen: `overrides:
  ${quote(tenant)}:
    drop_series:
${selectors.map(selector => `      - ${yaml(selector)}`).join("\n")}`,
  };
  const series = metrics.reduce((sum, m) => sum + m.series, 0);

  return (
    <section class="drop">
      <h2>
        Drop {formatCount(metrics.length, "metric")} with {formatCount(series, "series", "series")}
      </h2>
      <ButtonGroup choices={places} value={place} onSelect={setPlace} label="Where to drop the metrics" />
      <p class="dim">
        {place === "prometheus"
          ? "Add this to the remote_write section of prometheus.yml."
          : "The operator adds this to the overrides file."}{" "}
        Dropped samples cannot be recovered. Stored samples are not deleted.
      </p>
      <Copy text={config[place]} />
    </section>
  );
}
