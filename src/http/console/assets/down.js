// The nodes that are down, and what to do about them.

import { h } from "./dom.js";
import { byName, duration, names } from "./format.js";
import { badge, card, muted, table } from "./parts.js";

/** @import { ClusterNode, Content, State } from "./types" */

/** @type {(state: State) => Content} */
export function downNodes(state) {
  const down = state.nodes.filter((node) => node.grade === "down").sort((a, b) => byName(a.name, b.name));
  const rows = down.map((node) => [
    [node.name, " ", badge("bad", "down")],
    node.address ? h("code", {}, node.address) : "not known",
    downtime(node),
    h("p", { class: "advice" }, nextStep(node, state)),
  ]);
  return down.length > 0 && card("Nodes that are down", table("Nodes that are down", ["Node", "Address", "Down for", "Next step"], rows), muted(lastResort(state)));
}

/** @type {(node: ClusterNode) => string} */
function downtime({ downtime }) {
  if (!downtime) return "not confirmed yet";
  return `${downtime.is_lower_bound ? "at least " : ""}${duration(downtime.ms)}`;
}

/** @type {(node: ClusterNode, state: State) => string} */
function nextStep(node, { nodes, served_by }) {
  if (nodes.some((other) => other.name === node.name && other.report)) return "Another process has its name. Read that node's state in the overview.";
  const at = nodes.indexOf(node);
  const witnesses = nodes.filter((other) => other.report && other.sees[at] === "alive").map((other) => other.name);
  return witnesses.length
    ? `It is still connected to ${names(witnesses)}. Check that it is not frozen, and that ${served_by} can reach it.`
    : "Start it again with its data directory. If it is running, check its log and the network.";
}

/** What to do about a node that cannot be started again. @type {(state: State) => Content} */
function lastResort({ nodes, ring }) {
  if (!ring) return "A new cluster needs all of its initial members.";
  const members = ring.owners.length;
  const running = ring.owners.filter(({ name }) => nodes.some((node) => node.name === name && node.grade !== "down")).length;
  if (2 * running <= members) {
    return ["No node can be replaced or removed until a majority is running. If the disks are lost, follow ", h("code", {}, "docs/disaster-recovery.md"), "."];
  }
  const instead = nodes.find((node) => node.instead_of_removal)?.instead_of_removal;
  const removal = instead ? ` If it is permanently down, ${instead}.` : [" To remove a node permanently, run ", h("code", {}, "coterie remove NAME --force"), "."];
  return [
    "If a node's disk is lost, start it under the same name with an empty data directory.",
    members > ring.replicas && removal,
  ];
}
