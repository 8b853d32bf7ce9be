// The Prometheus HA pairs of a tenant and their leaders.
import { fetchJSON } from "../../api";
import { useRequest } from "../../request";
import { ErrorMessage, PartialResultWarning, Text } from "../../components";
import { Table, type Column } from "../../table";
import { formatAgo } from "../../time";

interface Pair {
  cluster: string;
  /** leader is empty if no majority of the voting ingesters agrees. */
  leader: string;
  elected: number;
  renewed: number;
  /** losses lists the standbys whose series are not stored from the leader. */
  losses?: { replica: string; example: string }[];
}

/** Status is the response of api/v1/ha_pairs. */
interface Status {
  pairs: Pair[];
  missing?: { member: string; zone?: string; reason: string }[];
}

const ago = (time: number) => (time ? formatAgo(time) : <span class="dim">–</span>);

const columns: Column<Pair>[] = [
  { name: "cluster", value: p => p.cluster, render: p => <Text maxLength={80}>{p.cluster}</Text> },
  {
    name: "leader",
    value: p => p.leader,
    render: p => (p.leader ? <Text maxLength={80}>{p.leader}</Text> : <span class="rejected">No majority</span>),
    tooltip: "The replica whose samples are stored",
  },
  { name: "elected", value: p => p.elected, render: p => ago(p.elected), wideOnly: true },
  { name: "lease renewed", value: p => p.renewed, render: p => ago(p.renewed) },
];

/** HAPairs lists the HA pairs of a tenant. It renders nothing if the tenant has none. */
export function HAPairs({ tenant }: { tenant: string }) {
  const { data, failure } = useRequest(
    signal => fetchJSON<Status>("api/v1/ha_pairs", {}, { tenant, signal }),
    [tenant],
    30,
  );
  if (!data?.pairs.length) return <ErrorMessage failure={failure} />;
  return (
    <section class="across ha-pairs">
      <h2>HA pairs</h2>
      <ErrorMessage failure={failure} />
      <PartialResultWarning members={data.missing} />
      {data.pairs.map(p =>
        p.losses?.map(loss => (
          <p key={`${p.cluster}/${loss.replica}`} class="rejected">
            Series of replica <Text maxLength={80}>{loss.replica}</Text> in <Text maxLength={80}>{p.cluster}</Text> are
            lost, such as <Text maxLength={200}>{loss.example}</Text>. Give each set of targets its own cluster label,
            and all replicas the same relabeling rules.
          </p>
        )),
      )}
      <Table rows={data.pairs} columns={columns} id={p => p.cluster} sort="cluster" name="sort_pairs" />
    </section>
  );
}
