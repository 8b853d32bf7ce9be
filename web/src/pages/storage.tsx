// The Storage page. It shows a tenant's data in the head, on ingester disks and in the bucket, and the
// compaction state of each block.
import { useMemo, useState } from "preact/hooks";
import { ask, prometheus } from "../api";
import { useAsk } from "../ask";
import { bytes, count, exact, percent, short, visible } from "../format";
import { Choice, Copy, Facts, Fault, Missing, Text, useKeys } from "../parts";
import { Table } from "../table";
import { about, at, duration } from "../time";
import { param, setParams, useURL } from "../url";
import { ends, legend, look, marks, oldest, rows } from "./parts/bars";
import { fates, length, span, times, written, type Block, type Inventory } from "./parts/inventory";
import { Timeline } from "./parts/timeline";

/**
 * Summary shows the tenant's totals. It reports "no data loss" only if the bucket was checked, all members
 * responded and there are no warnings.
 */
function Summary({ v }: { v: Inventory }) {
  const since = oldest(v);
  if (since === Infinity && !v.missing.length)
    return (
      <h1>
        No data stored for tenant <Text>{v.tenant}</Text>.
      </h1>
    );
  return (
    <>
      <h1>
        {count(v.all.blocks, "block")} · {bytes(v.all.bytes)}
        {since < Infinity && <> · since {at(since / 1000, { dateStyle: "long" })}</>}
        {v.lost.length ? (
          <>
            {" · "}
            <span class="bad">data loss</span>
          </>
        ) : (
          !v.doubts.length &&
          !v.missing.length &&
          v.compared && (
            <>
              {" · "}
              <span class="good">no data loss</span>
            </>
          )
        )}
      </h1>
      {v.deleting ? (
        <p class="warning">This tenant is being deleted.</p>
      ) : (
        !v.compared && <p class="dim">The block list has not been checked against the bucket yet.</p>
      )}
      {v.lost.map(l => (
        <p key={l.min_time} class="fault">
          Data loss in {times(l)}: {visible(l.reason)}
        </p>
      ))}
      {v.doubts.length > 0 && <p class="warning">Data may be incomplete: {visible(v.doubts.join("; "))}.</p>}
    </>
  );
}

/** shellQuote quotes a tenant name for a POSIX shell. */
const shell = (name: string) => (/^[\w.-]+$/.test(name) ? name : `'${name.replaceAll("'", `'\\''`)}'`);

/** BlockDetails shows the properties and compaction state of one block. */
function Detail({ block: b, v }: { block: Block; v: Inventory }) {
  const job = [...v.running, ...v.jobs].find(j => j.id === b.job);
  return (
    <section class="panel" aria-label="Block details">
      <p class="row">
        <b>
          <i class={"key " + look(b)} />
          {times(b)}
        </b>
        <span class="dim">{length(b)}</span>
        <span class="grow" />
        <button class="plain" aria-label="Close" onClick={() => setParams({ block: "" })}>
          ✕
        </button>
      </p>
      <p>
        {visible(b.why[0]!.toUpperCase() + b.why.slice(1))}.{b.by && b.by > v.now ? ` Compaction is expected by ${at(b.by / 1000)}.` : ""}
      </p>
      <Facts
        of={{
          "Compaction job":
            job &&
            `${count(job.inputs, "block")}, ${bytes(job.bytes)}` +
              ((job.retry_at ?? 0) > v.now ? `; next retry in ${about((job.retry_at! - v.now) / 1000)}` : ""),
          Block: <span class="mono">{b.ulid}</span>,
          Series: exact(b.series),
          Samples: exact(b.samples),
          Size: bytes(b.bytes),
          Sources: count(b.sources, "ingester block") + (b.out_of_order ? ", out-of-order samples" : ""),
          Writer: b.writer && <Text>{b.writer}</Text>,
          Added: at(b.added_at / 1000),
          Expires: b.expires_at && at(b.expires_at / 1000),
          Deletions: b.deletions && `${count(b.deletions, "series deletion")} pending (hidden from queries, still in the block)`,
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
      <Copy
        text={`duramenctl ${b.state === "damaged" ? "repair" : "blocks check"} -config=duramen.yaml ${shell(v.tenant)} ${b.ulid}`}
      />
    </section>
  );
}

/**
 * CompactionStatus groups blocks by their state and the compactor's reason for it. Groups that need
 * operator action come first.
 */
function Reasons({ v }: { v: Inventory }) {
  const order = ["damaged", "left_alone", "planned", "waiting", "done"];
  const groups = useMemo(() => {
    const by = new Map<string, Block[]>();
    for (const b of v.blocks) {
      const same = by.get(b.state + b.why);
      if (same) same.push(b);
      else by.set(b.state + b.why, [b]);
    }
    return [...by.values()].sort((a, b) => order.indexOf(a[0]!.state) - order.indexOf(b[0]!.state) || b.length - a.length);
  }, [v.blocks]);
  if (!groups.length) return null;
  return (
    <>
      <h2>Compaction</h2>
      <ul class="fates">
        {v.running.map(r => (
          <li key={r.id}>
            <i class="key planned" />
            Compacting for {about((v.now - r.began) / 1000)}: {count(r.inputs, "block")} ({times(r)})
            {r.progress.bytes_total > 0 && `, ${percent(Math.min(1, r.progress.bytes_read / r.progress.bytes_total))} read`}
          </li>
        ))}
        {groups.slice(0, 20).map(of => (
          <li key={of[0]!.ulid}>
            <i class={"key " + look(of[0]!)} />
            <button class="link" onClick={() => setParams({ block: of[0]!.ulid })}>
              {count(of.length, "block")}
            </button>{" "}
            ({times({ min_time: of[0]!.min_time, max_time: Math.max(...of.map(b => b.max_time)) })}): {visible(of[0]!.why)}
          </li>
        ))}
      </ul>
      {groups.length > 20 && <p class="dim">{count(groups.length - 20, "more group")} not shown. Zoom in for details.</p>}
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

/** Retention shows the retention period and the pending series deletions. */
function Leaving({ v }: { v: Inventory }) {
  const { data } = useAsk(signal => prometheus<Deletion[]>("admin/tsdb/deletions", {}, { signal, method: "GET" }), [v.tenant]);
  const pending = data?.data.filter(d => d.pending_blocks) ?? [];
  return (
    <>
      <h2>Retention</h2>
      <p>
        {v.retention_ms
? `Samples are retained for ${duration(v.retention_ms / 1000)} (limits.retention_period). ` +
`Expired blocks are deleted after a grace period of ${duration(v.expiry_grace_ms / 1000)} ` + "(limits.expiry_grace)."
          : "Samples are retained forever. To change this, set limits.retention_period."}
      </p>
      {pending.map(d => (
        <p key={d.id}>
          Deleted series{" "}
          <code>
            <Text most={200}>{d.match.join(", ")}</Text>
          </code>{" "}
          are hidden from queries but still stored in {count(d.pending_blocks, "block")}.
        </p>
      ))}
    </>
  );
}

export default function Storage() {
  useURL();
  const text = param("time"),
    range = span(text),
    tenant = param("tenant"),
    [typed, setTyped] = useState<string | null>(null);
  const {
    data: v,
    failure,
    busy,
    again,
  } = useAsk(signal => ask<Inventory>("api/v1/blocks", span(text) ?? {}, { signal }), [text, tenant], 30);
  const [from, to] = v ? ends(v, range ?? {}) : [0, 1];
  const drawn = useMemo(() => v && { rows: rows(v, from, to), marks: marks(v) }, [v, from, to]);
  const zoom = (a: number, b: number) => setParams({ time: written(Math.floor(a / 60_000) * 60_000, Math.max(a + 3600_000, b)) });
  const shift = (by: number) => () => zoom(from + by * (to - from), to + by * (to - from));
  const scale = (by: number) => () => zoom((from + to) / 2 - ((to - from) * by) / 2, (from + to) / 2 + ((to - from) * by) / 2);
  useKeys({
    ArrowLeft: shift(-0.5),
    ArrowRight: shift(0.5),
    "+": scale(0.5),
    "-": scale(2),
    "0": () => setParams({ time: "" }),
    Escape: () => setParams({ block: "" }),
  });
  const chosen = v?.blocks.find(b => b.ulid === param("block"));
  const unreadable = typed !== null && !span(typed);
  return (
    <>
      {v && <Summary v={v} />}
      <Fault failure={failure} again={again} />
      <Missing members={v?.missing} />
      <div class="row">
        <input
          class="find"
          value={typed ?? text}
          aria-label="Time range"
          aria-invalid={unreadable}
          placeholder="Time range, such as 2026-03, 2026-03-12, -7d"
          spellcheck={false}
          onInput={e => setTyped(e.currentTarget.value)}
          onBlur={() => setTyped(null)}
          onChange={e => span(e.currentTarget.value) && setParams({ time: e.currentTarget.value.trim() })}
        />
        <Choice
          of={{ "": "All", "-90d": "90 d", "-30d": "30 d", "-7d": "7 d" }}
          value={text}
          label="Quick ranges"
          onChoose={time => setParams({ time })}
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
      {(unreadable || !range) && (
        <p class="warning">Invalid time range. Enter a month (2026-03), a day (2026-03-12), a relative time (-7d) or a range (2026-03-01..2026-03-15).</p>
      )}
      {v && drawn && oldest(v) < Infinity && (
        <>
          <div class={"panel fades" + (busy ? " busy" : "")}>
            <Timeline
              {...drawn}
              from={from}
              to={to}
              chosen={param("block")}
              onChoose={block => setParams({ block }, "replace")}
              onZoom={zoom}
            />
            <p class="looks">
              {legend
                .filter(([kind]) => [...drawn.rows.flatMap(r => r.bars), ...drawn.marks].some(b => b.look === kind))
                .map(([kind, name]) => (
                  <span key={kind}>
                    <i class={"key " + kind} />
                    {name}
                  </span>
                ))}
            </p>
          </div>
          {chosen && <Detail block={chosen} v={v} />}
          <Reasons v={v} />
          <Leaving v={v} />
          <h2>{text ? `${count(v.blocks.length, "block")} in ${text}` : "All blocks"}</h2>
          <Table
            rows={v.blocks}
            id={b => b.ulid}
            sort="from"
            empty="No blocks in the bucket."
            onRow={b => {
              setParams({ block: b.ulid });
              scrollTo({ top: 0, behavior: "smooth" });
            }}
            columns={[
              { name: "from", heading: "Start", value: b => b.min_time, show: b => at(b.min_time / 1000) },
              { name: "length", heading: "Duration", value: b => b.max_time - b.min_time, show: length },
              { name: "series", value: b => b.series, show: b => short(b.series), wide: true },
              { name: "samples", value: b => b.samples, show: b => short(b.samples), wide: true },
              { name: "size", value: b => b.bytes, show: b => bytes(b.bytes) },
              {
                name: "state",
                value: b => fates[b.state],
                show: b => (
                  <>
                    <i class={"key " + look(b)} />
                    {fates[b.state]}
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
