// The nodes that are down, and the advice of `coterie status`.

import { h } from "./dom.js";
import { byName, duration } from "./format.js";
import { badge, card, table } from "./parts.js";

/** @import { ClusterNode, Content, State } from "./types" */

/** @type {(state: State) => Content} */
export function downNodes(state) {
  const down = state.nodes.filter((node) => node.grade === "down").sort((a, b) => byName(a.name, b.name));
  const rows = down.map((node) => [
    [node.name, " ", badge("bad", "down")],
    node.address ? h("code", {}, node.address) : "not known",
    downtime(node),
  ]);
  return down.length > 0 && card("Nodes that are down", table("Nodes that are down", ["Node", "Address", "Down for"], rows));
}

/** @type {(state: State) => Content} */
export function waysOut({ advice }) {
  const items = advice.map(({ goal, ways_out }) => [
    h("p", {}, goal, ways_out.length > 1 ? ", do one of these:" : ":"),
    h("ul", { class: "findings" }, ways_out.map(({ text }) => h("li", {}, withCode(text)))),
  ]);
  return items.length > 0 && card("What to do", items);
}

/** A text whose commands are in backticks. @type {(text: string) => Content} */
export function withCode(text) {
  return text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));
}

/** @type {(node: ClusterNode) => string} */
function downtime({ downtime }) {
  if (!downtime) return "not confirmed yet";
  return `${downtime.is_lower_bound ? "at least " : ""}${duration(downtime.ms)}`;
}
