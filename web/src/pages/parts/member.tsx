// The status of one instance on the Cluster page, and the actions available for it.
import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { fetchText } from "../../api";
import { formatBytes, formatPercent } from "../../format";
import { UsageBar, ConfirmButton, Copy, PropertyList, Text } from "../../components";
import { formatRoughDuration, formatAgo, formatTime } from "../../time";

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
  memory_live_bytes?: number;
  memory_held_bytes?: number;
  memory_limit_bytes?: number;
  rejects_writes?: string;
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
  last_seen: number;
  ownership: number;
  shipped_up_to?: number;
  not_forgotten?: string[];
  error?: string;
  health?: Health;
}

/**
 * maxClockSkew is the largest clock offset, in milliseconds, that is not reported as skew. It allows for
 * request latency.
 */
const maxClockSkew = 5000;

/** isDown reports whether an instance is neither alive in gossip nor responding to health requests. */
const isDown = (m: Member) => !m.alive && !m.health;

/**
 * memberStatus returns the severity and a short description of an instance's problem. The text is empty if
 * the instance is healthy.
 */
export function memberStatus(m: Member): { level: string; text: string } {
  // The checks "peers" and "zones" are about other members.
  const problems = m.health?.checks.filter(c => c.error && c.name !== "peers" && c.name !== "zones") ?? [];
  if (isDown(m)) return { level: "bad", text: `down for ${formatRoughDuration((Date.now() - m.last_seen) / 1000)}` };
  if (m.state === "JOINING") return { level: "warn", text: "starting" };
  if (!m.health) return { level: "bad", text: "unreachable" };
  if (m.state === "ACTIVE" && m.health.rejects_writes) return { level: "bad", text: "writes are failing" };
  if (problems.length) return { level: "warn", text: problems.map(c => `${c.name}: ${c.state}`).join(", ") };
  if (m.state === "READ_ONLY") return { level: "warn", text: "read-only, can be removed" };
  if (m.state !== "ACTIVE") return { level: "warn", text: m.state.toLowerCase() };
  return { level: "ok", text: "" };
}

/** DiskUsage shows the usage of the volume that holds the data directory. */
export function DiskUsage({ health, compact }: { health?: Health | undefined; compact?: boolean }) {
  if (!health?.disk_size_bytes) return null;
  const usedFraction = 1 - health.disk_free_bytes / health.disk_size_bytes;
  return (
    <span title={`${formatBytes(health.disk_free_bytes)} of ${formatBytes(health.disk_size_bytes)} disk space free`}>
      <UsageBar fraction={usedFraction}>
        <span class="dim">
          {formatBytes(health.disk_free_bytes)} free{compact ? " on disk" : ` of ${formatBytes(health.disk_size_bytes)}`}
        </span>
      </UsageBar>
    </span>
  );
}

/** MemoryBar compares the live memory with the limit. The process restricts work from 72%, and more from 80%. */
function MemoryBar({ health: h, children }: { health: Health; children: ComponentChildren }) {
  return (
    <span title={`Live memory. The process holds ${formatBytes(h.memory_held_bytes!)}, including garbage.`}>
      <UsageBar fraction={h.memory_live_bytes! / h.memory_limit_bytes!} warn={0.72} bad={0.8}>
        <span class="dim">{children}</span>
      </UsageBar>
    </span>
  );
}

/** MemoryUsage shows the memory of an instance and its limit. Release 0.2.0 reports neither. */
export function MemoryUsage({ health, compact }: { health?: Health | undefined; compact?: boolean }) {
  if (!health?.memory_limit_bytes) return null;
  return (
    <MemoryBar health={health}>
      {formatBytes(health.memory_live_bytes!)} of {formatBytes(health.memory_limit_bytes)}
      {compact && " RAM"}
    </MemoryBar>
  );
}

function Checks({ checks }: { checks: Check[] }) {
  const failing = checks.filter(c => c.error);
  const passing = checks.filter(c => !c.error);
  return (
    <>
      <h2>Health checks</h2>
      {failing.map(c => (
        <p key={c.name} class={c.state === "failing" ? "error" : "warning"}>
          <b>
            {c.name}: {c.state}
          </b>{" "}
          <Text>{c.error!}</Text>
        </p>
      ))}
      <ul class="checks">
        {passing.map(c => (
          <li key={c.name} title={`Took ${formatRoughDuration(c.duration_seconds)}`}>
            <span class="good">✓</span> {c.name}
          </li>
        ))}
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
  return (
    <span class={counts[0]!.state === "failing" ? "bad" : "warn"}>
      {counts.map(({ state, n }) => `${n} ${state}`).join(", ")}
    </span>
  );
}

function Action({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <details>
      <summary>{name}</summary>
      {children}
    </details>
  );
}

/**
 * Actions lists the operator actions for an instance. The page itself performs only Forget, after
 * confirmation. The other actions are commands to copy.
 */
function Actions({ member: m, singleNode, onChange }: { member: Member; singleNode?: boolean; onChange: () => void }) {
  const base = singleNode || !m.http_address ? new URL(".", location.href).href : `http://${m.http_address}/`;
  const isIngester = m.roles.includes("ingester");
  const risks = m.not_forgotten ?? [];
  const forget = () =>
    fetchText("ring/forget", { instance: m.member, "data-loss": risks.length ? "accept" : undefined }).then(onChange);

  return (
    <>
      <h2>Actions</h2>
      {isDown(m) && (
        <>
          <p>
            Restart the instance to recover.
            {isIngester && " Until then, queries read its data from the replicas in other zones."}
          </p>
          {risks.length > 0 && (
            <p>
              The instance cannot be removed from the ring automatically: <Text>{risks.join("; ")}</Text>.
            </p>
          )}
          <p>
            <ConfirmButton
              name="Forget"
              onConfirm={forget}
              description={
                risks.length ? (
                  <>
                    <b>Samples may be lost.</b> This removes <Text>{m.member}</Text> from the ring. Queries no longer
                    wait for data that only this instance has. Its disk must never run again. Data at risk:{" "}
                    <Text>{risks.join("; ")}</Text>.
                  </>
                ) : (
                  <>
                    This removes <Text>{m.member}</Text> from the ring.{" "}
                    {isIngester ? "Other zones upload its samples first. " : ""}If the instance restarts, it rejoins the
                    ring.
                  </>
                )
              }
            />
            <span class="dim"> Use this only if the instance will not return.</span>
          </p>
        </>
      )}
      {m.health && isIngester && (
        <>
          <Action name="Flush to object storage">
            <Copy text={`duramenctl flush -local -url='${base}'`} />
          </Action>
          {!singleNode && (
            <Action name="Prepare for scale-down">
              <p class="dim">
                The ingester stops accepting writes but still serves queries. On shutdown, it uploads all its data and
                leaves the ring. To cancel, send a DELETE request to the URL below.
              </p>
              <Copy text={`curl -X POST '${base}ingester/prepare-shutdown'`} />
            </Action>
          )}
        </>
      )}
      {m.health && (
        <Action name="Enable debug logging">
          <Copy text={`curl -X POST '${base}log-level?level=debug'`} />
        </Action>
      )}
      {m.health && (
        <Action name="Capture a CPU profile">
          <Copy text={`go tool pprof '${base}debug/pprof/profile?seconds=10'`} />
        </Action>
      )}
    </>
  );
}

function StatCard({
  name,
  children,
  footer,
}: {
  name: string;
  children: ComponentChildren;
  footer?: ComponentChildren;
}) {
  return (
    <div class="panel figure">
      <span class="dim">{name}</span>
      <b>{children}</b>
      <span class="dim">{footer}</span>
    </div>
  );
}

/** SingleInstance shows the status of an instance that runs without a cluster. */
export function SingleInstance({ member: m, onChange }: { member: Member; onChange: () => void }) {
  const h = m.health;
  if (!h) {
    return (
      <p class="error">
        <Text>{m.error ?? "The instance returned no health status."}</Text>
      </p>
    );
  }

  const passing = h.checks.filter(c => !c.error).length;
  return (
    <>
      <div class="figures">
        <StatCard name="Uptime" footer={`since ${formatTime(h.started / 1000)}`}>
          {formatRoughDuration((Date.now() - h.started) / 1000)}
        </StatCard>
        <StatCard
          name="Free disk space"
          footer={
            h.disk_size_bytes > 0 && (
              <UsageBar fraction={1 - h.disk_free_bytes / h.disk_size_bytes}>
                of {formatBytes(h.disk_size_bytes)}
              </UsageBar>
            )
          }
        >
          {formatBytes(h.disk_free_bytes)}
        </StatCard>
        <StatCard name="Memory" footer={<MemoryBar health={h}>of {formatBytes(h.memory_limit_bytes!)}</MemoryBar>}>
          {formatBytes(h.memory_live_bytes!)}
        </StatCard>
        <StatCard name="Health checks" footer={<CheckSummary checks={h.checks} />}>
          {passing} of {h.checks.length}
        </StatCard>
        <StatCard name="Version" footer={m.roles.join(", ")}>
          <Text maxLength={14}>{m.version}</Text>
        </StatCard>
      </div>
      <section class="panel details halves">
        <div>
          <Checks checks={h.checks} />
        </div>
        <div>
          <Actions member={m} singleNode onChange={onChange} />
        </div>
      </section>
    </>
  );
}

/** MemberDetails shows the status, actions and health checks of one cluster member. */
export function MemberDetails({
  member: m,
  isSelf,
  onChange,
}: {
  member: Member;
  isSelf: boolean;
  onChange: () => void;
}) {
  const { level, text } = memberStatus(m);
  const h = m.health;
  const clockOffset = h?.clock_ahead_ms ?? 0;
  const panel = useRef<HTMLElement>(null);
  useEffect(() => {
    // On a narrow screen the panel is far below the selected row.
    panel.current?.scrollIntoView({ block: "nearest" });
  }, [m.member]);

  return (
    <section class="panel details" ref={panel}>
      <h1>
        <span class={`dot ${level}`} /> <Text>{m.member}</Text> {text && <span class={level}>{text}</span>}
      </h1>
      <div class="halves">
        <div>
          <PropertyList
            items={{
              Roles: m.roles.join(", "),
              Version: <Text>{m.version}</Text>,
              Uptime: h && (
                <span title={formatTime(h.started / 1000)}>{formatRoughDuration((Date.now() - h.started) / 1000)}</span>
              ),
              Disk: h && <DiskUsage health={h} />,
              Memory: h?.memory_limit_bytes && <MemoryUsage health={h} />,
              State: m.state.toLowerCase().replace("_", "-"),
              "Series ownership": m.ownership > 0 && formatPercent(m.ownership),
              "Uploaded up to": m.shipped_up_to ? formatTime(m.shipped_up_to / 1000) : null,
              "Last seen": !m.alive && `${formatAgo(m.last_seen)}`,
              Error: m.error && <Text>{m.error}</Text>,
              Clock:
                h &&
                !isSelf &&
                (Math.abs(clockOffset) > maxClockSkew ? (
                  <span class="bad">
                    {formatRoughDuration(Math.abs(clockOffset) / 1000)} {clockOffset > 0 ? "ahead" : "behind"}
                  </span>
                ) : (
                  "in sync"
                )),
              Address: m.http_address && (
                <a href={`http://${m.http_address}/`} target="_blank" rel="noreferrer">
                  <Text>{m.http_address}</Text>
                </a>
              ),
            }}
          />
        </div>
        <div>
          <Actions member={m} onChange={onChange} />
        </div>
      </div>
      {h && <Checks checks={h.checks} />}
    </section>
  );
}
