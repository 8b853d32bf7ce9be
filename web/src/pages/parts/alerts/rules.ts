// Loading and sorting of rules for the Alerts page.
import { fetchJSON, fetchPrometheus, type Labels } from "../../../api";
import { formatTime, now } from "../../../time";

/** Alert is a pending or firing alert of a rule. */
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

interface RecordingRule extends Rule {
  type: "recording";
}

interface AlertingRule extends Rule {
  type: "alerting";
  /**
   * state is firing, pending or inactive. It is unknown if the rule has not been evaluated yet or its ruler
   * is unreachable.
   */
  state: string;
  duration: number;
  keepFiringFor: number;
  annotations?: Labels;
  alerts?: Alert[];
}

/** Group is a rule group in the response of prometheus/api/v1/rules. file is the namespace. */
interface Group {
  name: string;
  file: string;
  interval: number;
  rules: (RecordingRule | AlertingRule)[];
}

/** GroupProgress is the evaluation progress of a rule group, as returned by api/v1/rule_groups. */
export interface GroupProgress {
  namespace: string;
  name: string;
  evaluated_up_to?: string;
  behind_seconds?: number;
  waiting?: string;
  missed?: { from: string; to: string; evaluations: number; reason: string }[];
}

/** AlertingRuleEntry is an alerting rule together with its group. id identifies the rule in the URL. */
export interface AlertingRuleEntry extends AlertingRule {
  id: string;
  group: Group;
  /** since is the time in seconds at which the oldest alert became active, or 0 if there are no alerts. */
  since: number;
}

/** RulesOverview holds all data of the Alerts page. */
export interface RulesOverview {
  alerts: AlertingRuleEntry[];
  recording: (RecordingRule & { group: Group })[];
  /** late lists the groups that are more than one interval behind or have missed evaluations in the last 24 hours. */
  late: (GroupProgress & { behind: boolean; error: string })[];
  warnings: string[];
  /** alertmanagers is the number of active Alertmanagers. */
  alertmanagers: number;
}

/** rank returns the sort position of a rule by urgency: evaluation error, firing, pending, unknown, inactive. */
export const rank = (r: AlertingRule) =>
  r.health === "err" ? 0 : 1 + ["firing", "pending", "unknown", "inactive"].indexOf(r.state);

/** fetchRules loads the rules of the current tenant and their evaluation state. */
export async function fetchRules(signal: AbortSignal): Promise<RulesOverview> {
  const options = { signal, method: "GET" as const };
  const [{ data, warnings = [] }, { groups: progress }, { data: managers }] = await Promise.all([
    fetchPrometheus<{ groups: Group[] }>("rules", {}, options),
    fetchJSON<{ groups: GroupProgress[] | null }>("api/v1/rule_groups", {}, options),
    fetchPrometheus<{ activeAlertmanagers: unknown[] }>("alertmanagers", {}, options),
  ]);

  const alerts: AlertingRuleEntry[] = [];
  const recording: RulesOverview["recording"] = [];
  const ids = new Map<string, number>();
  for (const group of data.groups) {
    for (const r of group.rules) {
      if (r.type === "recording") {
        recording.push({ ...r, group });
        continue;
      }
      const name = `${group.file}/${group.name}/${r.name}`;
      const n = (ids.get(name) ?? 0) + 1;
      ids.set(name, n);
      r.alerts?.sort((a, b) =>
        JSON.stringify(a.labels).localeCompare(JSON.stringify(b.labels), "en", { numeric: true }),
      );
      const active = (r.alerts ?? []).map(a => Date.parse(a.activeAt ?? "") / 1000).filter(t => t > 0);
      alerts.push({ ...r, group, id: n > 1 ? `${name}/${n}` : name, since: active.length ? Math.min(...active) : 0 });
    }
  }

  const late = (progress ?? []).flatMap(p => {
    const group = data.groups.find(g => g.name === p.name && g.file === p.namespace);
    // The interval is 0 if the server cannot read the group's definition.
    const behind = (p.behind_seconds ?? 0) > (group?.interval || 60);
    const missed = p.missed?.filter(m => Date.parse(m.to) > Date.now() - 86400_000) ?? [];
    const error = p.waiting ?? group?.rules.find(r => r.lastError)?.lastError ?? "";
    return behind || missed.length ? { ...p, missed, behind, error } : [];
  });

  return {
    alerts: alerts.sort((a, b) => rank(a) - rank(b) || b.since - a.since || a.name.localeCompare(b.name, "en")),
    recording,
    warnings,
    alertmanagers: managers.activeAlertmanagers.length,
    late: late.sort((a, b) => (b.behind_seconds ?? 0) - (a.behind_seconds ?? 0)),
  };
}

/** formatEventTime formats an RFC 3339 string or a time in seconds. It includes the date only if that is not today. */
export function formatEventTime(time: string | number): string {
  const t = typeof time === "string" ? Date.parse(time) / 1000 : time;
  const day = { day: "numeric", month: "short" } as const;
  return formatTime(t, {
    hour: "2-digit",
    minute: "2-digit",
    ...(formatTime(t, day) === formatTime(now(), day) ? {} : day),
  });
}
