// Hinted handoff, read repair, anti-entropy and tombstone GC.

import { h } from "./dom.js";
import { UNKNOWN, byName, bytes, count, duration, names, number } from "./format.js";
import { badge, byAttention, card, muted, table, tile } from "./parts.js";

/** @import { History } from "./history.js" */
/** @import { ClusterNode, Content, State, Vitals } from "./types" */

/** @type {(state: State, history: History) => Content} */
export function repair(state, history) {
  const nodes = state.nodes.toSorted(byAttention);
  const hints = nodes.flatMap((holder) => hintRows(holder, nodes, history));
  const silent = nodes.filter((node) => !node.report).map((node) => node.name);
  const delivered = `${number(history.rate(nodes, (vitals) => vitals.hints_replayed))} delivered per second`;
  const headings = ["Node", "#Hints delivered", "#Read repairs", "#Anti-entropy sessions", "#Records exchanged", "#Partitions verified", "#Open GC rounds", "#Records removed by GC"];
  return [
    tile("Hints", number(history.series("hints").at(-1)?.value), delivered, history.series("hints")),
    card(
      "Hinted handoff",
      hints.length
        ? table("Hints", ["Holder", "Target", "#Hints", "#Size", "Progress"], hints)
        : h("p", {}, badge("good", "drained"), " No node that answered holds a hint."),
      silent.length > 0 && muted(`${names(silent)} did not answer, and may hold hints.`),
    ),
    card(
      "Repair and tombstone GC",
      table("Repair and tombstone GC", headings, nodes.map((node) => counters(node, history))),
      muted("Totals count from each node's start. A partition is verified once it has been scrubbed and found in sync."),
    ),
  ];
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
        ? [badge("busy", "draining"), ` ${number(-perSecond)}/s, about ${duration(msLeft)} left`]
        : perSecond > 0
          ? [badge("warn", "rising"), ` ${number(perSecond)}/s`]
          : badge("none", "waiting");
    return [name, [target, " ", isDown && badge("bad", "down")], number(held.count), bytes(held.bytes), progress];
  });
}

/** @type {(node: ClusterNode, history: History) => Content[]} */
function counters(node, history) {
  const { name, report, vitals } = node;
  /** A total, and its rate while it rises. @type {(counter: (vitals: Vitals) => number) => Content} */
  const total = (counter) => {
    const rate = history.rate([node], counter);
    return [rate ? h("span", { class: "muted" }, `+${number(rate)}/s `) : null, number(vitals && counter(vitals))];
  };
  return [
    name,
    total((it) => it.hints_replayed),
    total((it) => it.read_repairs),
    total((it) => it.sync_sessions),
    total((it) => it.sync_records),
    report ? `${number(report.in_sync)} of ${number(report.partitions)}` : UNKNOWN,
    vitals?.gc_rounds_open ? `${count(vitals.gc_rounds_open, "round")}, oldest ${duration(vitals.gc_round_age_ms)}` : number(vitals?.gc_rounds_open),
    total((it) => it.gc_records),
  ];
}
