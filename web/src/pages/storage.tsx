// The Storage page. It shows a tenant's data in the head, on ingester disks and in the bucket, and the
// compaction state of each block.
import { useMemo, useState } from "preact/hooks";
import { fetchJSON, fetchPrometheus } from "../api";
import { useRequest } from "../request";
import { formatBytes, formatCount, formatExact, formatPercent, formatCompact, escapeInvisible } from "../format";
import { ButtonGroup, Copy, PropertyList, ErrorMessage, PartialResultWarning, Text, useKeys } from "../components";
import { Table } from "../table";
import { formatRoughDuration, formatTime, formatDuration } from "../time";
import { getParam, setParams, useURL } from "../url";
import { timelineBounds, legend, blockClass, timelineMarks, oldestSample, timelineRows } from "./parts/bars";
import {
  stateLabels,
  formatBlockDuration,
  parseRange,
  formatRange,
  encodeRange,
  type Block,
  type Inventory,
} from "./parts/inventory";
import { Packing } from "./parts/packing";
import { Timeline } from "./parts/timeline";

/**
 * Summary shows the tenant's totals. It reports "no data loss" only if the bucket was checked, all members
 * responded and there are no warnings.
 */
function Summary({ inventory }: { inventory: Inventory }) {
  const since = oldestSample(inventory);
  if (since === Infinity && !inventory.missing.length) {
    return (
      <h1>
        No data stored for tenant <Text>{inventory.tenant}</Text>.
      </h1>
    );
  }
  return (
    <>
      <h1>
        {formatCount(inventory.all.blocks, "block")} · {formatBytes(inventory.all.bytes)}
        {since < Infinity && <> · since {formatTime(since / 1000, { dateStyle: "long" })}</>}
        {inventory.lost.length ? (
          <>
            {" · "}
            <span class="bad">data loss</span>
          </>
        ) : (
          !inventory.warnings.length &&
          !inventory.missing.length &&
          inventory.compared && (
            <>
              {" · "}
              <span class="good">no data loss</span>
            </>
          )
        )}
      </h1>
      {inventory.deleting ? (
        <p class="warning">This tenant is being deleted.</p>
      ) : (
        !inventory.compared && <p class="dim">The block list has not been checked against the bucket yet.</p>
      )}
      {inventory.lost.map(l => (
        <p key={l.min_time} class="error">
          Data loss in {formatRange(l)}: {escapeInvisible(l.reason)}
        </p>
      ))}
      {inventory.warnings.length > 0 && (
        <p class="warning">Data may be incomplete: {escapeInvisible(inventory.warnings.join("; "))}.</p>
      )}
    </>
  );
}

/** shellQuote quotes a tenant name for a POSIX shell. */
const shellQuote = (name: string) => (/^[\w.-]+$/.test(name) ? name : `'${name.replaceAll("'", `'\\''`)}'`);

const formatSize = (b: Block) => formatBytes(b.bytes) + (b.packed ? " (packed)" : "");

/** BlockDetails shows the properties and compaction state of one block. */
function BlockDetails({ block: b, inventory }: { block: Block; inventory: Inventory }) {
  const job = [...inventory.running, ...inventory.jobs].find(j => j.id === b.job);
  const command = b.state === "corrupt" ? "repair" : "blocks check";
  return (
    <section class="panel" aria-label="Block details">
      <p class="row">
        <b>
          <i class={"key " + blockClass(b)} />
          {formatRange(b)}
        </b>
        <span class="dim">{formatBlockDuration(b)}</span>
        <span class="grow" />
        <button class="plain" aria-label="Close" onClick={() => setParams({ block: "" })}>
          ✕
        </button>
      </p>
      <p>
        {escapeInvisible(b.reason[0]!.toUpperCase() + b.reason.slice(1))}.
        {b.by && b.by > inventory.now ? ` Compaction is expected by ${formatTime(b.by / 1000)}.` : ""}
      </p>
      <PropertyList
        items={{
          "Compaction job":
            job &&
            `${formatCount(job.inputs, "block")}, ${formatBytes(job.bytes)}` +
              ((job.retry_at ?? 0) > inventory.now
                ? `; next retry in ${formatRoughDuration((job.retry_at! - inventory.now) / 1000)}`
                : ""),
          Block: <span class="mono">{b.ulid}</span>,
          Series: formatExact(b.series),
          Samples: formatExact(b.samples),
          Size: formatSize(b),
          Sources: formatCount(b.sources, "ingester block") + (b.out_of_order ? ", out-of-order samples" : ""),
          Writer: b.writer && <Text>{b.writer}</Text>,
          Added: formatTime(b.added_at / 1000),
          Expires: b.expires_at && formatTime(b.expires_at / 1000),
          "Expired series kept until": b.series_expire_at && formatTime(b.series_expire_at / 1000),
          Deletions:
            b.deletions &&
            `${formatCount(b.deletions, "series deletion")} pending (hidden from queries, still in the block)`,
          Labels: b.labels && (
            <Text>
              {Object.entries(b.labels)
                .map(([k, l]) => `${k}="${l}"`)
                .join(", ")}
            </Text>
          ),
          Shard: b.shard && <Text>{b.shard}</Text>,
        }}
      />
      <Copy text={`duramenctl ${command} -config=duramen.yaml ${shellQuote(inventory.tenant)} ${b.ulid}`} />
    </section>
  );
}

/**
 * CompactionStatus groups blocks by their state and the compactor's reason for it. Groups that need
 * operator action come first.
 */
function CompactionStatus({ inventory }: { inventory: Inventory }) {
  const order = ["corrupt", "skipped", "planned", "waiting", "done"];
  const groups = useMemo(() => {
    const byReason = new Map<string, Block[]>();
    for (const b of inventory.blocks) {
      const group = byReason.get(b.state + b.reason);
      if (group) group.push(b);
      else byReason.set(b.state + b.reason, [b]);
    }
    return [...byReason.values()].sort(
      (a, b) => order.indexOf(a[0]!.state) - order.indexOf(b[0]!.state) || b.length - a.length,
    );
  }, [inventory.blocks]);

  if (!groups.length) return null;
  return (
    <>
      <h2>Compaction</h2>
      <ul class="block-states">
        {inventory.running.map(r => (
          <li key={r.id}>
            <i class="key planned" />
            {r.kind === "rollup" ? "Building a rollup" : "Compacting"} for{" "}
            {formatRoughDuration((inventory.now - r.started_at) / 1000)}:{" "}
            {formatCount(r.inputs, "block")} ({formatRange(r)})
            {r.progress.bytes_total > 0 &&
              `, ${formatPercent(Math.min(1, r.progress.bytes_read / r.progress.bytes_total))} read`}
          </li>
        ))}
        {groups.slice(0, 20).map(blocks => (
          <li key={blocks[0]!.ulid}>
            <i class={"key " + blockClass(blocks[0]!)} />
            <button class="link" onClick={() => setParams({ block: blocks[0]!.ulid })}>
              {formatCount(blocks.length, "block")}
            </button>{" "}
            ({formatRange({ min_time: blocks[0]!.min_time, max_time: Math.max(...blocks.map(b => b.max_time)) })}):{" "}
            {escapeInvisible(blocks[0]!.reason)}
          </li>
        ))}
      </ul>
      {groups.length > 20 && (
        <p class="dim">{formatCount(groups.length - 20, "more group")} not shown. Zoom in for details.</p>
      )}
    </>
  );
}

/** Rollups shows the size of the rollups, and groups adjacent weeks that have the same state. */
function Rollups({ inventory: { weeks = [], all } }: { inventory: Inventory }) {
  const classes = { done: "done", ready: "planned", open: "gap", held: "skipped" };
  const groups: (typeof weeks)[] = [];
  for (const w of weeks) {
    const last = groups.at(-1);
    if (last?.[0]!.reason === w.reason) last.push(w);
    else groups.push([w]);
  }
  const bytes = weeks.reduce((sum, w) => sum + w.bytes, 0);

  if (!all.blocks) return null;
  return (
    <>
      <h2>Rollups</h2>
      <p>
        Rollups speed up queries over long ranges.{" "}
        {weeks.length
          ? `They cover ${weeks.filter(w => w.bytes).length} of ${formatCount(weeks.length, "week")}` +
            (bytes ? ` and take ${formatBytes(bytes)} (${formatPercent(bytes / all.bytes)} of the block size).` : ".")
          : "They require a limits.rollup_interval above 0."}
      </p>
      <ul class="block-states">
        {groups.map(g => (
          <li key={g[0]!.min_time}>
            <i class={"key " + classes[g[0]!.state]} />
            {formatCount(g.length, "week")} ({formatRange({ min_time: g.at(-1)!.min_time, max_time: g[0]!.max_time })}):{" "}
            {escapeInvisible(g[0]!.reason)}
          </li>
        ))}
      </ul>
    </>
  );
}

interface Deletion {
  id: number;
  match: string[];
  min_time: number;
  max_time: number;
  pending_blocks: number;
}

function RetentionPeriods({ inventory }: { inventory: Inventory }) {
  const grace = `${formatDuration(inventory.retention_grace_period_ms / 1000)} (limits.retention_grace_period)`;
  if (!inventory.retention_rules) {
    return (
      <p>
        {inventory.retention_ms
          ? `Samples are retained for ${formatDuration(inventory.retention_ms / 1000)} (limits.retention_period). ` +
            `Expired blocks are deleted after a grace period of ${grace}.`
          : "Samples are retained forever. To change this, set limits.retention_period."}
      </p>
    );
  }
  return (
    <>
      <p>
        The first matching rule applies (limits.retention_by_selector). Expired series are erased after a grace period
        of {grace}.
      </p>
      <ol>
        {inventory.retention_rules.map(r => (
          <li key={r.match}>
            <Text>{r.match || "All other series"}</Text>: {r.keep_ms ? formatDuration(r.keep_ms / 1000) : "forever"}
          </li>
        ))}
      </ol>
    </>
  );
}

/** Retention shows the retention period and the pending series deletions. */
function Retention({ inventory }: { inventory: Inventory }) {
  const { data } = useRequest(
    signal => fetchPrometheus<Deletion[]>("admin/tsdb/deletions", {}, { signal, method: "GET" }),
    [inventory.tenant],
  );
  const pending = data?.data.filter(d => d.pending_blocks) ?? [];
  return (
    <>
      <h2>Retention</h2>
      <RetentionPeriods inventory={inventory} />
      {pending.map(d => (
        <p key={d.id}>
          Deleted series{" "}
          <code>
            <Text maxLength={200}>{d.match.join(", ")}</Text>
          </code>{" "}
          are hidden from queries but still stored in {formatCount(d.pending_blocks, "block")}.
        </p>
      ))}
    </>
  );
}

export default function Storage() {
  useURL();
  const text = getParam("time");
  const range = parseRange(text);
  const tenant = getParam("tenant");
  const [typed, setTyped] = useState<string | null>(null);

  const {
    data: inventory,
    failure,
    busy,
    reload,
  } = useRequest(
    signal => fetchJSON<Inventory>("api/v1/blocks", parseRange(text) ?? {}, { signal }),
    [text, tenant],
    30,
  );

  const [from, to] = inventory ? timelineBounds(inventory, range ?? {}) : [0, 1];
  const timeline = useMemo(
    () => inventory && { rows: timelineRows(inventory, from, to), marks: timelineMarks(inventory) },
    [inventory, from, to],
  );
  const zoom = (a: number, b: number) =>
    setParams({ time: encodeRange(Math.floor(a / 60_000) * 60_000, Math.max(a + 3600_000, b)) });
  const shift = (by: number) => () => zoom(from + by * (to - from), to + by * (to - from));
  const scale = (by: number) => () =>
    zoom((from + to) / 2 - ((to - from) * by) / 2, (from + to) / 2 + ((to - from) * by) / 2);

  useKeys({
    ArrowLeft: shift(-0.5),
    ArrowRight: shift(0.5),
    "+": scale(0.5),
    "-": scale(2),
    "0": () => setParams({ time: "" }),
    Escape: () => setParams({ block: "" }),
  });

  const selected = inventory?.blocks.find(b => b.ulid === getParam("block"));
  const invalidInput = typed !== null && !parseRange(typed);
  return (
    <>
      {inventory && <Summary inventory={inventory} />}
      <ErrorMessage failure={failure} onRetry={reload} />
      <PartialResultWarning members={inventory?.missing} />
      <div class="row">
        <input
          class="find"
          value={typed ?? text}
          aria-label="Time range"
          aria-invalid={invalidInput}
          placeholder="Time range, such as 2026-03, 2026-03-12, -7d"
          spellcheck={false}
          onInput={e => setTyped(e.currentTarget.value)}
          onBlur={() => setTyped(null)}
          onChange={e => parseRange(e.currentTarget.value) && setParams({ time: e.currentTarget.value.trim() })}
        />
        <ButtonGroup
          choices={{ "": "All", "-90d": "90 d", "-30d": "30 d", "-7d": "7 d" }}
          value={text}
          label="Quick ranges"
          onSelect={time => setParams({ time })}
        />
        <span class="choice">
          <button aria-label="Earlier" title="Earlier (←)" onClick={shift(-0.5)}>
            ◂
          </button>
          <button aria-label="Later" title="Later (→)" onClick={shift(0.5)}>
            ▸
          </button>
          <button aria-label="Zoom out" title="Zoom out (−)" onClick={scale(2)}>
            −
          </button>
          <button aria-label="Zoom in" title="Zoom in (+)" onClick={scale(0.5)}>
            +
          </button>
        </span>
      </div>
      {(invalidInput || !range) && (
        <p class="warning">
          Invalid time range. Enter a month (2026-03), a day (2026-03-12), a relative time (-7d) or a range
          (2026-03-01..2026-03-15).
        </p>
      )}
      {inventory && timeline && oldestSample(inventory) < Infinity && (
        <>
          <div class={"panel fades" + (busy ? " busy" : "")}>
            <Timeline
              {...timeline}
              from={from}
              to={to}
              selectedID={getParam("block")}
              onSelect={block => setParams({ block }, "replace")}
              onZoom={zoom}
            />
            <p class="timeline-legend">
              {legend
                .filter(([kind]) =>
                  [...timeline.rows.flatMap(r => r.bars), ...timeline.marks].some(b => b.cssClass === kind),
                )
                .map(([kind, name]) => (
                  <span key={kind}>
                    <i class={"key " + kind} />
                    {name}
                  </span>
                ))}
            </p>
          </div>
          {selected && <BlockDetails block={selected} inventory={inventory} />}
          <CompactionStatus inventory={inventory} />
          <Rollups inventory={inventory} />
          <Packing key={inventory.tenant} inventory={inventory} />
          <Retention inventory={inventory} />
          <h2>{text ? `${formatCount(inventory.blocks.length, "block")} in ${text}` : "All blocks"}</h2>
          <Table
            rows={inventory.blocks}
            id={b => b.ulid}
            sort="from"
            empty="No blocks in the bucket."
            onRowClick={b => {
              setParams({ block: b.ulid });
              scrollTo({ top: 0, behavior: "smooth" });
            }}
            columns={[
              { name: "from", heading: "Start", value: b => b.min_time, render: b => formatTime(b.min_time / 1000) },
              { name: "length", heading: "Duration", value: b => b.max_time - b.min_time, render: formatBlockDuration },
              { name: "series", value: b => b.series, render: b => formatCompact(b.series), wideOnly: true },
              { name: "samples", value: b => b.samples, render: b => formatCompact(b.samples), wideOnly: true },
              { name: "size", value: b => b.bytes, render: formatSize },
              {
                name: "state",
                value: b => stateLabels[b.state],
                render: b => (
                  <>
                    <i class={"key " + blockClass(b)} />
                    {stateLabels[b.state]}
                  </>
                ),
              },
            ]}
          />
        </>
      )}
    </>
  );
}
