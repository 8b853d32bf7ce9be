// The Cluster page. It shows the overall health, whether a zone can be restarted, and the state of each instance.
import { fetchJSON } from "../api";
import { useRequest } from "../request";
import { formatPercent } from "../format";
import { ErrorMessage, Text } from "../components";
import { getParam, setParams, useURL } from "../url";
import { SingleInstance, memberStatus, MemberDetails, DiskUsage, MemoryUsage, type Member } from "./parts/member";

interface ClusterHealth {
  level: string;
  summary: string;
  reasons: string[];
  replication_factor: number;
  quorum: number;
  self: string;
  members: Member[];
}

/** groupByZone groups members by zone, sorted by zone name. Members without a zone come last. */
function groupByZone(members: Member[]): [string, Member[]][] {
  const zones = new Map<string, Member[]>();
  for (const m of members) zones.set(m.zone, [...(zones.get(m.zone) ?? []), m]);
  return [...zones].sort(([a], [b]) => (a ? (b ? a.localeCompare(b, "en", { numeric: true }) : -1) : 1));
}

/** formatRoles abbreviates the roles of -target=all, which includes the store-gateway only in a cluster. */
function formatRoles(roles: string[]): string {
  const all = ["distributor", "ingester", "querier", "compactor", "ruler"].every((role) => roles.includes(role));
  return all ? "all roles" : roles.join(", ");
}

function MemberRow({ member, isSelf, open }: { member: Member; isSelf: boolean; open: boolean }) {
  const { level, text } = memberStatus(member);
  return (
    <button
      class={`member ${level}`}
      aria-expanded={open}
      onClick={() => setParams({ member: open ? "" : member.member })}
    >
      <span class={`dot ${level}`} />
      <span class="name">
        <Text maxLength={34}>{member.member}</Text>
        {isSelf && <span class="dim"> (this instance)</span>}
      </span>
      <span class="dim" title="Fraction of all series that have a replica on this instance">
        {member.ownership > 0 && `${formatPercent(member.ownership)} of series`}
      </span>
      <span class="member-info dim">{formatRoles(member.roles)}</span>
      <span class="member-info">
        {text ? <span class={level}>{text}</span> : <DiskUsage health={member.health} compact />}
      </span>
      <span class="member-info">
        <MemoryUsage health={member.health} compact />
      </span>
    </button>
  );
}

export default function Cluster() {
  useURL();
  const { data, failure, reload } = useRequest(
    signal => fetchJSON<ClusterHealth>("api/v1/cluster", {}, { signal }),
    [],
    10,
  );

  // After a failed refresh, the previous response would claim a health that is no longer known.
  if (!data || failure) {
    return (
      <>
        <h1>{failure ? "The health of the cluster is unknown." : "Cluster"}</h1>
        <ErrorMessage failure={failure} onRetry={reload} />
        {!failure && <p class="dim">Loading cluster status…</p>}
      </>
    );
  }

  const singleNode = data.self === "";
  const selected = data.members.find(m => m.member === getParam("member"));
  const { level, summary } = data;
  const [first, ...rest] = summary.split(/(?<=\.) /);
  const otherReasons = data.reasons.filter(r => !summary.includes(r));

  return (
    <>
      <section class={`health-summary ${level}`}>
        <span class={`dot ${level}`} />
        <div>
          <h1>
            <Text>{first!}</Text>
          </h1>
          {rest.length > 0 && (
            <p>
              <Text>{rest.join(" ")}</Text>
            </p>
          )}
        </div>
        {!singleNode && (
          <p class="dim replication">
            Replication factor {data.replication_factor}
            {data.quorum > 1 && `, quorum ${data.quorum}`}
          </p>
        )}
      </section>
      {otherReasons.length > 0 && (
        <ul class="reasons">
          {otherReasons.map(r => (
            <li key={r}>
              <Text>{r}</Text>
            </li>
          ))}
        </ul>
      )}
      {!singleNode && (
        <div class="zones">
          {groupByZone(data.members).map(([zone, members]) => (
            <section key={zone} class="panel">
              <h2>
                {zone ? (
                  <>
                    Zone <Text>{zone}</Text>
                  </>
                ) : (
                  "No zone"
                )}
              </h2>
              {members.map(m => (
                <MemberRow key={m.member} member={m} isSelf={m.member === data.self} open={m === selected} />
              ))}
            </section>
          ))}
        </div>
      )}
      {singleNode && <SingleInstance member={data.members[0]!} onChange={reload} />}
      {!singleNode && selected && (
        <MemberDetails member={selected} isSelf={selected.member === data.self} onChange={reload} />
      )}
      {!singleNode && !selected && <p class="dim">Select an instance to see its health checks and actions.</p>}
    </>
  );
}
