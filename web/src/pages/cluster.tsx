// The Cluster page. It shows the overall health, whether a zone can be restarted, and the state of each instance.
import { ask } from "../api";
import { useAsk } from "../ask";
import { percent } from "../format";
import { Fault, Text } from "../parts";
import { param, setParams, useURL } from "../url";
import { Alone, condition, Details, Disk, type Member } from "./parts/member";

interface ClusterHealth {
  level: string;
  sentence: string;
  reasons: string[];
  replication_factor: number;
  quorum: number;
  self: string;
  members: Member[];
}

/** groupByZone groups members by zone, sorted by zone name. Members without a zone come last. */
function byZone(members: Member[]): [string, Member[]][] {
  const zones = new Map<string, Member[]>();
  for (const m of members) zones.set(m.zone, [...(zones.get(m.zone) ?? []), m]);
  return [...zones].sort(([a], [b]) => (a ? (b ? a.localeCompare(b, "en", { numeric: true }) : -1) : 1));
}

function Row({ member, here, open }: { member: Member; here: boolean; open: boolean }) {
  const { level, says } = condition(member);
  return (
    <button class={`member ${level}`} aria-expanded={open} onClick={() => setParams({ member: open ? "" : member.member })}>
      <span class={`dot ${level}`} />
      <span class="name"><Text most={34}>{member.member}</Text>{here && <span class="dim"> (this instance)</span>}</span>
      <span class="dim" title="Fraction of all series of which this instance holds a replica">{member.share > 0 && `${percent(member.share)} of series`}</span>
      <span class="what dim">{member.roles.length === 5 ? "all roles" : member.roles.join(", ")}</span>
      <span class="what">{says ? <span class={level}>{says}</span> : <Disk health={member.health} short />}</span>
    </button>
  );
}

export default function Cluster() {
  useURL();
  const { data, failure, again } = useAsk(signal => ask<ClusterHealth>("api/v1/cluster", {}, { signal }), [], 10);
  if (!data) return <><h1>Cluster</h1><Fault failure={failure} again={again} />{!failure && <p class="dim">Loading cluster status…</p>}</>;
  const alone = data.self === "", chosen = data.members.find(m => m.member === param("member"));
  const { level, sentence } = data, [first, ...rest] = sentence.split(/(?<=\.) /), more = data.reasons.filter(r => !sentence.includes(r));
  return (
    <>
      <section class={`verdict ${level}`}>
        <span class={`dot ${level}`} />
        <div>
          <h1><Text>{first!}</Text></h1>
          {rest.length > 0 && <p><Text>{rest.join(" ")}</Text></p>}
        </div>
        {!alone && (
          <p class="dim copies">
Replication factor {data.replication_factor}{data.quorum > 1 && `, quorum ${data.quorum}`}
          </p>
        )}
      </section>
      <Fault failure={failure} />
      {more.length > 0 && <ul class="reasons">{more.map(r => <li key={r}><Text>{r}</Text></li>)}</ul>}
      {!alone && (
        <div class="zones">
          {byZone(data.members).map(([zone, members]) => (
            <section key={zone} class="panel">
              <h2>{zone ? <>Zone <Text>{zone}</Text></> : "No zone"}</h2>
              {members.map(m => <Row key={m.member} member={m} here={m.member === data.self} open={m === chosen} />)}
            </section>
          ))}
        </div>
      )}
      {alone && <Alone member={data.members[0]!} again={again} />}
      {!alone && chosen && <Details member={chosen} here={chosen.member === data.self} again={again} />}
      {!alone && !chosen && <p class="dim">Select an instance to see its health checks and actions.</p>}
    </>
  );
}
