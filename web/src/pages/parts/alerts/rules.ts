// What the server says of rules, and what people want to know first.
import { ask, prometheus, type Labels } from "../../../api";
import { at, now } from "../../../time";

/** Alert is a series for which a rule holds. */
export interface Alert {
  labels: Labels;
  annotations: Labels;
  state: string;
  activeAt?: string;
  value: string;
}

interface Rule {
  name: string;
  query: string;
  labels?: Labels;
  health: string;
  lastError?: string;
  lastEvaluation: string;
  evaluationTime: number;
}

interface Recording extends Rule {
  type: "recording";
}

interface Alerting extends Rule {
  type: "alerting";
  /** state is firing, pending, inactive, or unknown when the ruler that knows does not answer. */
  state: string;
  duration: number;
  keepFiringFor: number;
  annotations?: Labels;
  alerts?: Alert[];
}

/** Group is one of prometheus/api/v1/rules; file is its namespace. */
interface Group {
  name: string;
  file: string;
  interval: number;
  rules: (Recording | Alerting)[];
}

/** Progress is how far the evaluation of a group is: api/v1/rule_groups. */
export interface Progress {
  namespace: string;
  name: string;
  evaluated_up_to?: string;
  behind_seconds?: number;
  waiting?: string;
  missed?: { from: string; to: string; slots: number; reason: string }[];
}

/** Watch is an alerting rule with its place; id names it in the URL. */
export interface Watch extends Alerting {
  id: string;
  group: Group;
  /** since is when the first of its alerts became active, in seconds; 0 when none is. */
  since: number;
}

/** Known is all that the page shows. */
export interface Known {
  alerts: Watch[];
  recording: (Recording & { group: Group })[];
  /** late are groups that are behind by more than an interval, or have given up slots in the last day. */
  late: (Progress & { behind: boolean; error: string })[];
  warnings: string[];
  /** told is how many Alertmanagers hear of alerts. */
  told: number;
}

/** rank sorts by what needs somebody: what cannot be evaluated, firing, pending, unknown, quiet. */
export const rank = (r: Alerting) => (r.health === "err" ? 0 : 1 + ["firing", "pending", "unknown", "inactive"].indexOf(r.state));

/** known asks for the rules of the page's tenant and how they are. */
export async function known(signal: AbortSignal): Promise<Known> {
  const how = { signal, method: "GET" as const };
  const [{ data, warnings = [] }, { groups: progress }, { data: managers }] = await Promise.all([
    prometheus<{ groups: Group[] }>("rules", {}, how),
    ask<{ groups: Progress[] | null }>("api/v1/rule_groups", {}, how),
    prometheus<{ activeAlertmanagers: unknown[] }>("alertmanagers", {}, how),
  ]);
  const alerts: Watch[] = [], recording: Known["recording"] = [], ids = new Map<string, number>();
  for (const group of data.groups) {
    for (const r of group.rules) {
      if (r.type === "recording") {
        recording.push({ ...r, group });
        continue;
      }
      const name = `${group.file}/${group.name}/${r.name}`, n = (ids.get(name) ?? 0) + 1;
      ids.set(name, n);
      r.alerts?.sort((a, b) => JSON.stringify(a.labels).localeCompare(JSON.stringify(b.labels), "en", { numeric: true }));
      const active = (r.alerts ?? []).map(a => Date.parse(a.activeAt ?? "") / 1000).filter(t => t > 0);
      alerts.push({ ...r, group, id: n > 1 ? `${name}/${n}` : name, since: active.length ? Math.min(...active) : 0 });
    }
  }
  const late = (progress ?? []).flatMap(p => {
    const group = data.groups.find(g => g.name === p.name && g.file === p.namespace);
    const behind = (p.behind_seconds ?? 0) > (group?.interval ?? 60);
    const missed = p.missed?.filter(m => Date.parse(m.to) > Date.now() - 86400_000) ?? [];
    const error = p.waiting ?? group?.rules.find(r => r.lastError)?.lastError ?? "";
    return behind || missed.length ? { ...p, missed, behind, error } : [];
  });
  return {
    alerts: alerts.sort((a, b) => rank(a) - rank(b) || b.since - a.since || a.name.localeCompare(b.name, "en")),
    recording, warnings, told: managers.activeAlertmanagers.length,
    late: late.sort((a, b) => (b.behind_seconds ?? 0) - (a.behind_seconds ?? 0)),
  };
}

/** when writes a time of the server's, with the day only when that is not today. */
export function when(time: string | number): string {
  const t = typeof time === "string" ? Date.parse(time) / 1000 : time, day = { day: "numeric", month: "short" } as const;
  return at(t, { hour: "2-digit", minute: "2-digit", ...(at(t, day) === at(now(), day) ? {} : day) });
}
