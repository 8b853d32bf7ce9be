// The status of one instance on the Cluster page, and the actions available for it.
import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { say } from "../../api";
import { bytes, percent } from "../../format";
import { Bar, Confirm, Copy, Facts, Text } from "../../parts";
import { about, ago, at } from "../../time";

interface Check {
  name: string;
  state: string;
  error?: string;
  duration_seconds: number;
}

/** Health is the health report of one instance. */
export interface Health {
  checks: Check[];
  started: number;
  clock_ahead_ms: number;
  disk_free_bytes: number;
  disk_size_bytes: number;
  refuses_writes?: string;
}

/** Member is an instance in the response of api/v1/cluster. */
export interface Member {
  member: string;
  zone: string;
  roles: string[];
  state: string;
  version: string;
  http_address: string;
  alive: boolean;
  last_heard: number;
  share: number;
  shipped_up_to?: number;
  kept?: string[];
  silent?: string;
  health?: Health;
}

/**
 * maxClockSkew is the largest clock offset, in milliseconds, that is not reported as skew. It allows for
 * request latency.
 */
const clockLimit = 5000;

/** isDown reports whether an instance is neither alive in gossip nor responding to health requests. */
const gone = (m: Member) => !m.alive && !m.health;

/**
 * memberStatus returns the severity and a short description of an instance's problem. The text is empty if
 * the instance is healthy.
 */
export function condition(m: Member): { level: string; says: string } {
  // The checks "peers" and "zones" are about other members.
  const problems = m.health?.checks.filter(c => c.error && c.name !== "peers" && c.name !== "zones") ?? [];
  if (gone(m)) return { level: "bad", says: `down for ${about((Date.now() - m.last_heard) / 1000)}` };
  if (m.state === "JOINING") return { level: "warn", says: "starting" };
  if (!m.health) return { level: "bad", says: "unreachable" };
  if (m.state === "ACTIVE" && m.health.refuses_writes) return { level: "bad", says: "writes are failing" };
  if (problems.length) return { level: "warn", says: problems.map(c => `${c.name}: ${c.state}`).join(", ") };
  if (m.state === "READ_ONLY") return { level: "warn", says: "read-only, can be removed" };
  if (m.state !== "ACTIVE") return { level: "warn", says: m.state.toLowerCase() };
  return { level: "ok", says: "" };
}

/** DiskUsage shows the usage of the volume that holds the data directory. */
export function Disk({ health, short }: { health?: Health | undefined; short?: boolean }) {
  if (!health?.disk_size_bytes) return null;
  const share = 1 - health.disk_free_bytes / health.disk_size_bytes;
  return (
    <span title={`${bytes(health.disk_free_bytes)} of ${bytes(health.disk_size_bytes)} disk space free`}>
      <Bar share={share}><span class="dim">{bytes(health.disk_free_bytes)} free{!short && ` of ${bytes(health.disk_size_bytes)}`}</span></Bar>
    </span>
  );
}

function Checks({ checks }: { checks: Check[] }) {
  const failing = checks.filter(c => c.error), fine = checks.filter(c => !c.error);
  return (
    <>
      <h2>Health checks</h2>
      {failing.map(c => (
        <p key={c.name} class={c.state === "failing" ? "fault" : "warning"}><b>{c.name}: {c.state}</b> <Text>{c.error!}</Text></p>
      ))}
      <ul class="checks">
        {fine.map(c => <li key={c.name} title={`Took ${about(c.duration_seconds)}`}><span class="good">✓</span> {c.name}</li>)}
      </ul>
    </>
  );
}

/** CheckSummary counts the checks that do not pass, by state. */
function CheckSummary({ checks }: { checks: Check[] }) {
  const counts = ["failing", "warning", "pending"]
    .map(state => ({ state, n: checks.filter(c => c.state === state).length }))
    .filter(({ n }) => n > 0);
  if (!counts.length) return <>all passing</>;
  return <span class={counts[0]!.state === "failing" ? "bad" : "warn"}>{counts.map(({ state, n }) => `${n} ${state}`).join(", ")}</span>;
}

function Step({ name, children }: { name: string; children: ComponentChildren }) {
  return <details><summary>{name}</summary>{children}</details>;
}

/**
 * Actions lists the operator actions for an instance. The page itself performs only Forget, after
 * confirmation. The other actions are commands to copy.
 */
function Steps({ member: m, alone, again }: { member: Member; alone?: boolean; again: () => void }) {
  const base = alone || !m.http_address ? new URL(".", location.href).href : `http://${m.http_address}/`;
  const ingests = m.roles.includes("ingester"), kept = m.kept ?? [];
  const forget = () => say("ring/forget", { instance: m.member, "data-loss": kept.length ? "accept" : undefined }).then(again);
  return (
    <>
      <h2>Actions</h2>
      {gone(m) && (
        <>
          <p>Restart the instance to recover.{ingests && " Until then, queries read its data from the replicas in other zones."}</p>
          {kept.length > 0 && <p>The instance is not removed from the ring automatically: <Text>{kept.join("; ")}</Text>.</p>}
          <p>
            <Confirm name="Forget" onConfirm={forget} what={kept.length
? <><b>Samples may be lost.</b> This removes <Text>{m.member}</Text> from the ring. Queries no longer wait for data that only this instance has. Data at risk: <Text>{kept.join("; ")}</Text>.</>
: <>This removes <Text>{m.member}</Text> from the ring. {ingests ? "All its samples are in the bucket. " : ""}If the instance restarts, it rejoins the ring.</>} />
            <span class="dim"> Use this only if the instance will not return.</span>
          </p>
        </>
      )}
      {m.health && ingests && (
        <>
          <Step name="Flush to object storage">
            <Copy text={`curl -X POST '${base}ingester/flush?wait=true'`} />
          </Step>
          {!alone && (
            <Step name="Prepare for scale-down">
              <p class="dim">The ingester stops accepting writes but still serves queries. On shutdown, it uploads all its data and leaves the ring. To undo this, send DELETE to the same URL.</p>
              <Copy text={`curl -X POST '${base}ingester/prepare-shutdown'`} />
            </Step>
          )}
        </>
      )}
      {m.health && <Step name="Enable debug logging"><Copy text={`curl -X POST '${base}log-level?level=debug'`} /></Step>}
      {m.health && <Step name="Capture a CPU profile"><Copy text={`go tool pprof '${base}debug/pprof/profile?seconds=10'`} /></Step>}
    </>
  );
}

function Figure({ name, children, below }: { name: string; children: ComponentChildren; below?: ComponentChildren }) {
  return <div class="panel figure"><span class="dim">{name}</span><b>{children}</b><span class="dim">{below}</span></div>;
}

/** SingleInstance shows the status of an instance that runs without a cluster. */
export function Alone({ member: m, again }: { member: Member; again: () => void }) {
  const h = m.health;
  if (!h) return <p class="fault"><Text>{m.silent ?? "The instance returned no health status."}</Text></p>;
  const passing = h.checks.filter(c => !c.error).length;
  return (
    <>
      <div class="figures">
        <Figure name="Uptime" below={`since ${at(h.started / 1000)}`}>{about((Date.now() - h.started) / 1000)}</Figure>
        <Figure name="Free disk space" below={h.disk_size_bytes > 0 && <Bar share={1 - h.disk_free_bytes / h.disk_size_bytes}>of {bytes(h.disk_size_bytes)}</Bar>}>
          {bytes(h.disk_free_bytes)}
        </Figure>
        <Figure name="Health checks" below={<CheckSummary checks={h.checks} />}>{passing} of {h.checks.length}</Figure>
        <Figure name="Version" below={m.roles.join(", ")}><Text most={14}>{m.version}</Text></Figure>
      </div>
      <section class="panel details halves">
        <div><Checks checks={h.checks} /></div>
        <div><Steps member={m} alone again={again} /></div>
      </section>
    </>
  );
}

/** MemberDetails shows the status, actions and health checks of one cluster member. */
export function Details({ member: m, here, again }: { member: Member; here: boolean; again: () => void }) {
  const { level, says } = condition(m), h = m.health, off = h?.clock_ahead_ms ?? 0, shown = useRef<HTMLElement>(null);
  useEffect(() => {
    // On a narrow screen the panel is far below the selected row.
    shown.current?.scrollIntoView({ block: "nearest" });
  }, [m.member]);
  return (
    <section class="panel details" ref={shown}>
      <h1><span class={`dot ${level}`} /> <Text>{m.member}</Text> {says && <span class={level}>{says}</span>}</h1>
      <div class="halves">
        <div>
          <Facts of={{
            Roles: m.roles.join(", "),
            Version: <Text>{m.version}</Text>,
            Uptime: h && <span title={at(h.started / 1000)}>{about((Date.now() - h.started) / 1000)}</span>,
            Disk: h && <Disk health={h} />,
            State: m.state.toLowerCase().replace("_", "-"),
            "Series ownership": m.share > 0 && percent(m.share),
            "Uploaded up to": m.shipped_up_to ? at(m.shipped_up_to / 1000) : null,
            "Last seen": !m.alive && `${ago(m.last_heard)}`,
            Error: m.silent && <Text>{m.silent}</Text>,
            Clock: h && !here && (Math.abs(off) > clockLimit ? <span class="bad">{about(Math.abs(off) / 1000)} {off > 0 ? "ahead" : "behind"}</span> : "in sync"),
            Address: m.http_address && <a href={`http://${m.http_address}/`} target="_blank" rel="noreferrer"><Text>{m.http_address}</Text></a>,
          }} />
        </div>
        <div><Steps member={m} again={again} /></div>
      </div>
      {h && <Checks checks={h.checks} />}
    </section>
  );
}
