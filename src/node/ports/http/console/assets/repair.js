// Whether the replicas are in sync, and what each kind of repair is doing.

import { h } from "./dom.js";
import { waysOut, withCode } from "./down.js";
import { UNKNOWN, byName, bytes, count, duration, names, number } from "./format.js";
import { sum } from "./history.js";
import { badge, byAttention, card, muted, statement, table, tile } from "./parts.js";

/** @import { History } from "./history.js" */
/** @import { ClusterNode, Content, Ring, State, Vitals } from "./types" */

/** The threshold of the alert CoterieCollectionStuck. */
const GC_STUCK_MS = 86_400_000;

/** @type {(state: State, history: History) => Content} */
export function repair(state, history) {
  const nodes = state.nodes.toSorted(byAttention);
  return [
    card("Are the replicas in sync?", inSync(state.ring, nodes)),
    state.ring && state.ring.causes.length > 0 && waysOut(state),
    hintedHandoff(nodes, history),
    h("div", { class: "columns" }, readRepair(nodes, history), antiEntropy(nodes, history), scrub(nodes), tombstoneGc(nodes, history)),
    muted("Totals count from each node's last start. A dash means that the node did not report the figure."),
  ];
}

/** @type {(ring: Ring | null, nodes: ClusterNode[]) => Content} */
function inSync(ring, nodes) {
  if (!ring) return statement("none", "Unknown: this node does not know the cluster's ring yet. See the Overview tab.");
  const background = muted(
    `Keys are divided into ${count(ring.partitions, "partition")}, and each partition is stored on ${count(ring.replicas, "node")}, its replicas. `,
    "The nodes repair one another automatically. You do not schedule repairs.",
  );
  const behind = ring.states.replaceAll("0", "").length;
  if (behind > 0) return [outOfSync(ring, behind, nodes), background];
  const hints = sum(nodes.map((node) => node.report?.hints ?? 0));
  if (hints > 0) return [statement("busy", `Not yet: ${count(hints, "hint")} must still be delivered. See Hinted handoff below.`), background];
  return [statement("good", "Yes: no replica is known to lack a write. There is nothing to do."), background];
}

/** @type {(ring: Ring, behind: number, nodes: ClusterNode[]) => Content} */
function outOfSync(ring, behind, nodes) {
  const unavailable = ring.states.replaceAll(/[01]/g, "").length;
  const effect = unavailable ? `Requests can fail for ${number(unavailable)} of them.` : "Quorum reads and writes still succeed.";
  const missing = new Set(ring.causes.flatMap((cause) => cause.missing));
  const reasons = Map.groupBy(nodes.filter((node) => missing.has(node.name)), reason);
  return [
    statement(unavailable ? "bad" : "warn", `No: ${number(behind)} of ${count(ring.partitions, "partition")} have a replica that is unreachable or may be behind. ${effect}`),
    [...reasons].map(([text, group]) => h("p", {}, h("strong", {}, `${names(group.map((node) => node.name))}: `), text)),
  ];
}

/** Why a node's replicas are not in sync, and what to do. @type {(node: ClusterNode) => string} */
function reason({ grade, report }) {
  if (grade === "down" || !report) return "down or unreachable. A node catches up by itself when it returns.";
  if (report.rebuilding) return "copying data from the other replicas. Keep them all running. The Ring tab shows the progress.";
  if (grade === "impaired") return "see the warning on the Overview tab.";
  return "may have missed writes. Wait for hinted handoff and anti-entropy to repair them.";
}

/**
 * One kind of repair.
 * @param {string} title
 * @param {string} purpose
 * @param {Content} figures
 * @param {string} advice How to read the figures, and what to do if they are bad. Commands are in backticks.
 * @returns {Element}
 */
function section(title, purpose, figures, advice) {
  return card(title, h("p", {}, purpose), figures, h("p", {}, h("strong", {}, "What to look for: "), withCode(advice)));
}

/** @type {(nodes: ClusterNode[], history: History) => Content} */
function hintedHandoff(nodes, history) {
  const rows = nodes.flatMap((holder) => hintRows(holder, nodes, history));
  const silent = nodes.filter((node) => !node.report).map((node) => node.name);
  const delivered = `${number(history.rate(nodes, (vitals) => vitals.hints_replayed))} delivered per second`;
  const details = section(
    "Hinted handoff",
    "When a replica is unreachable, another node stores the write as a hint, and delivers it when the replica returns.",
    [
      rows.length
        ? table("Hints", ["Stored on", "Waiting for", "#Hints", "#Size", "Progress"], rows)
        : h("p", {}, badge("good", "none waiting"), " No node that answered holds a hint."),
      silent.length > 0 && muted(`${names(silent)} did not answer, and may hold hints.`),
    ],
    "Hints rise while a node is down, and should reach 0 within minutes of its return. If they do not, check on the Overview tab whether that node is full, slow or unreachable.",
  );
  return h("div", { class: "columns" }, details, tile("Hints waiting", number(history.series("hints").at(-1)?.value), delivered, history.series("hints")));
}

/** @type {(holder: ClusterNode, nodes: ClusterNode[], history: History) => Content[][]} */
function hintRows({ name, report, vitals }, nodes, history) {
  if (!vitals) return report?.hints ? [[name, "not reported", number(report.hints), UNKNOWN, UNKNOWN]] : [];
  const targets = Object.entries(vitals.hints).sort(([a], [b]) => byName(a, b));
  return targets.map(([target, held]) => {
    const { perSecond, msLeft } = history.trend(`hints ${name} ${target}`);
    const isDown = nodes.some((node) => node.name === target && node.grade === "down");
    const progress =
      perSecond < 0
        ? [badge("busy", "delivering"), ` ${number(-perSecond)}/s, about ${duration(msLeft)} left`]
        : perSecond > 0
          ? [badge("warn", "rising"), ` ${number(perSecond)}/s`]
          : badge("none", "waiting");
    return [name, [target, " ", isDown && badge("bad", "down")], number(held.count), bytes(held.bytes), progress];
  });
}

/** @type {(nodes: ClusterNode[], history: History) => Content} */
function readRepair(nodes, history) {
  const rows = nodes.map((node) => [node.name, total(node, history, (it) => it.read_repairs)]);
  return section(
    "Read repair",
    "When a read finds a replica with an old value, it sends that replica the current one.",
    table("Read repair", ["Node", "#Repairs sent"], rows),
    "Repairs are normal after an outage, and for keys that are read while they are written. To repair every key now, run `coterie repair`.",
  );
}

/** @type {(nodes: ClusterNode[], history: History) => Content} */
function antiEntropy(nodes, history) {
  const rows = nodes.map((node) => [node.name, total(node, history, (it) => it.sync_sessions), total(node, history, (it) => it.sync_records)]);
  return section(
    "Anti-entropy",
    "Replicas compare their data in the background, and copy the records that differ. This also repairs keys that nobody reads.",
    table("Anti-entropy", ["Node", "#Comparisons", "#Records copied"], rows),
    "The cluster's comparisons should rise at least every 10 minutes, the default `anti_entropy.interval`. If they stop, check on the Gossip tab that the nodes reach one another.",
  );
}

/** @type {(nodes: ClusterNode[]) => Content} */
function scrub(nodes) {
  const rows = nodes.map(({ name, report }) => [name, report ? `${number(report.in_sync)} of ${number(report.partitions)}` : UNKNOWN]);
  return section(
    "Scrub",
    "Each node checks its records for disk corruption, by default once a week, and fetches damaged ones from the other replicas.",
    table("Scrub", ["Node", "#Partitions checked and found in sync"], rows),
    "A low figure is normal on a new node, and does not mean that data is damaged. If it stays low for a week with all nodes up, raise `scrub.bytes_per_second`.",
  );
}

/** @type {(nodes: ClusterNode[], history: History) => Content} */
function tombstoneGc(nodes, history) {
  const rows = nodes.map((node) => [node.name, total(node, history, (it) => it.gc_records), gcWait(node.vitals)]);
  return section(
    "Tombstone garbage collection (GC)",
    "A delete leaves a marker, the tombstone, so that an old replica cannot bring the value back. GC removes tombstones and expired records once that is safe.",
    table("Tombstone GC", ["Node", "#Records removed", "#Longest wait"], rows),
    "GC waits while a node is down, which costs disk space but loses no data. If it has waited for a day, run `coterie status` to see why, and start or remove the node that is down.",
  );
}

/** @type {(vitals: Vitals | null) => Content} */
function gcWait(vitals) {
  if (!vitals) return UNKNOWN;
  if (!vitals.gc_rounds_open) return "none";
  return [vitals.gc_round_age_ms > GC_STUCK_MS && [badge("warn", "stuck"), " "], duration(vitals.gc_round_age_ms)];
}

/** A total, and its rate while it rises. @type {(node: ClusterNode, history: History, counter: (vitals: Vitals) => number) => Content} */
function total(node, history, counter) {
  const rate = history.rate([node], counter);
  return [rate ? h("span", { class: "muted" }, `+${number(rate)}/s `) : null, number(node.vitals && counter(node.vitals))];
}
