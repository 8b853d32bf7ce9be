// Reading and editing of alertmanager.yml. Edits change single nodes of the syntax tree, so that comments and
// all other settings are kept.
import {
  isAlias,
  isMap,
  isNode,
  isScalar,
  isSeq,
  parseDocument,
  Scalar,
  visit,
  YAMLMap,
  YAMLSeq,
  type Document,
} from "yaml";
import { kinds, settings, type Kind } from "./kinds";

export type Values = Record<string, string>;

/** Integration is an entry of a list such as slack_configs. */
export interface Integration {
  receiver: string;
  kind: string;
  index: number;
  /** values holds the fields of the form. It is undefined if the form cannot edit the integration. */
  values?: Values;
}

export interface Receiver {
  name: string;
  use: "default" | "routed" | "unused";
  integrations: Integration[];
}

interface Route {
  receiver?: string;
  routes?: Route[];
}

const useYAML = "Use the YAML tab.";

/**
 * parse uses the failsafe schema, in which every scalar is a string. Another schema would rewrite values such
 * as 0123 or a 19-digit ID.
 */
function parse(text: string): Document {
  const doc = parseDocument(text, { schema: "failsafe", customTags: ["null"], merge: true });
  if (doc.errors[0]) throw new Error(`The form cannot read this configuration. ${useYAML} ${doc.errors[0].message}`);
  return doc;
}

const print = (doc: Document) => doc.toString({ lineWidth: 0, flowCollectionPadding: false });

/** quoted returns a node that the server reads as a string, whatever its content. */
const quoted = (value: string) =>
  Object.assign(new Scalar(value), { type: value.includes('"') ? Scalar.QUOTE_SINGLE : Scalar.QUOTE_DOUBLE });

/** isShared reports whether a node is linked to other parts of the file through an anchor, an alias or a merge key. */
function isShared(node: unknown): boolean {
  const merges = isMap(node) && node.items.some(({ key }) => isScalar(key) && key.source === "<<");
  return isAlias(node) || merges || (isNode(node) && !!node.anchor);
}

/** isEditable reports whether a change at path affects no other part of the file. */
const isEditable = (doc: Document, path: unknown[]) =>
  !isShared(doc.contents) && path.every((_, i) => !isShared(doc.getIn(path.slice(0, i + 1), true)));

function requireEditable(doc: Document, path: string[]) {
  if (!isEditable(doc, path))
    throw new Error(`The form cannot edit ${path.join(".")}, which uses YAML anchors. ${useYAML}`);
}

function readValues(doc: Document, path: unknown[], kind: string): Values | undefined {
  if (!Object.hasOwn(kinds, kind) || !isMap(doc.getIn(path))) return undefined;
  const values: Values = {};
  for (const { key } of settings[kind as Kind]) {
    const value = doc.getIn([...path, key]) ?? "";
    const isOneLine = typeof value === "string" && !value.includes("\n");
    if (!isOneLine || !isEditable(doc, [...path, key])) return undefined;
    values[key] = value;
  }
  return values;
}

/** listReceivers returns the receivers of a configuration. It throws an error if the text is not valid YAML. */
export function listReceivers(text: string): Receiver[] {
  const doc = parse(text);
  const { route, receivers } = (doc.toJS() ?? {}) as { route?: Route; receivers?: { name: string }[] };
  const receiversOf = (r?: Route): unknown[] => [r?.receiver, ...(r?.routes ?? []).flatMap(receiversOf)];
  const routed = new Set(receiversOf(route));

  return (receivers ?? []).map(({ name, ...lists }, n) => ({
    name,
    use: name === route?.receiver ? "default" : routed.has(name) ? "routed" : "unused",
    integrations: Object.entries(lists).flatMap(([key, list]) => {
      const kind = key.replace(/_configs$/, "");
      return (Array.isArray(list) ? list : []).map((_, index) => ({
        receiver: name,
        kind,
        index,
        values: readValues(doc, ["receivers", n, key, index], kind),
      }));
    }),
  }));
}

/** commentsOf returns the comments of nodes that are about to be removed, or undefined if there are none. */
function commentsOf(...nodes: unknown[]): string | undefined {
  const comments: unknown[] = [];
  for (const node of nodes.filter(isNode))
    visit(node, { Node: (_, n) => void comments.push(n.commentBefore, n.comment) });
  return comments.filter(Boolean).join("\n") || undefined;
}

/** setValue sets a key of a map, or removes it if value is empty. The comments of a removed key move to the map. */
function setValue(map: YAMLMap, key: string, value: string) {
  const pair = map.items.find(p => isScalar(p.key) && p.key.value === key);
  if (!value) {
    map.commentBefore = [map.commentBefore, commentsOf(pair?.key, pair?.value)].filter(Boolean).join("\n");
    map.delete(key);
  } else if (isScalar(pair?.value)) {
    Object.assign(pair.value, { value, type: quoted(value).type, tag: undefined });
  } else {
    map.set(key, quoted(value));
  }
}

/** append adds an item to the list at path. It creates the list if that is missing or null. */
function append(doc: Document, path: string[], item: object) {
  requireEditable(doc, path);
  const old = doc.getIn(path, true);
  if (!isSeq(old)) doc.setIn(path, Object.assign(new YAMLSeq(), { commentBefore: commentsOf(old) }));
  doc.addIn(path, doc.createNode(item));
}

/**
 * addReceiver returns the configuration with a new receiver. route is "default", "unused", or the matchers of a
 * new last route. The first receiver of a configuration is always the default.
 */
export function addReceiver(
  text: string,
  name: string,
  kind: Kind,
  values: Values,
  route: "default" | "unused" | string[],
): string {
  if (listReceivers(text).some(r => r.name === name)) throw new Error(`A receiver named ${name} already exists.`);
  const doc = parse(text || "route:\n  receiver:\n  group_by: [alertname]\n  group_wait: 10s\n");
  if (!text || route === "default") {
    requireEditable(doc, ["route", "receiver"]);
    if ((doc.toJS() as { route: Route }).route.routes?.some(r => !r.receiver))
      throw new Error(`Other routes inherit the default receiver, and would change too. ${useYAML}`);
    setValue(doc.get("route") as YAMLMap, "receiver", name);
  } else if (route !== "unused") {
    append(doc, ["route", "routes"], { receiver: quoted(name), matchers: route.map(quoted) });
  }

  const integration = new YAMLMap();
  for (const { key } of settings[kind]) setValue(integration, key, values[key] ?? "");
  integration.set("send_resolved", "true");
  append(doc, ["receivers"], { name: quoted(name), [`${kind}_configs`]: [integration] });
  return print(doc);
}

/** editIntegration returns the configuration with new values. It throws an error if original is out of date. */
export function editIntegration(text: string, original: Integration, values: Values): string {
  const doc = parse(text);
  const position = listReceivers(text).findIndex(r => r.name === original.receiver);
  const path = ["receivers", position, `${original.kind}_configs`, original.index];
  const stored = readValues(doc, path, original.kind);
  if (!stored || JSON.stringify(stored) !== JSON.stringify(original.values)) {
    throw new Error("This receiver was changed after you loaded it. Select Cancel, and edit it again.");
  }

  for (const [key, value] of Object.entries(values)) {
    if (value !== stored[key]) setValue(doc.getIn(path) as YAMLMap, key, value);
  }
  return print(doc);
}
