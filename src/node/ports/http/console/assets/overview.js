// The verdict, the load and the nodes.

import { h } from "./dom.js";
import { downNodes, waysOut, withCode } from "./down.js";
import { UNKNOWN, bytes, duration, latency, names, number } from "./format.js";
import { answer, badge, bar, byAttention, card, muted, table, tile, verdict } from "./parts.js";

/** @import { History, Kind } from "./history.js" */
/** @import { ClusterNode, Content, State, Tone } from "./types" */

/** @type {Record<ClusterNode["grade"], [Tone, string]>} */
const GRADES = { down: ["bad", "down"], impaired: ["warn", "warning"], fine: ["good", "healthy"] };

/** @type {(state: State, history: History) => Content} */
export function overview(state, history) {
  const nodes = state.nodes.toSorted(byAttention);
  /** @type {(title: string, series: string, detail: string) => Element} */
  const figure = (title, series, detail) => tile(title, number(history.series(series).at(-1)?.value), detail, history.series(series));
  /** @type {(kind: Kind) => string} */
  const latencies = (kind) => [50, 99].map((p) => `p${p} ${latency(history.latency(nodes, [kind], p / 100))}`.replaceAll(" ", "\u00a0")).join(" · ");
  const headings = ["Node", "State", "Zone", "Build", "Disk", "#Requests/s", "#p99", "#Uptime"];
  return [
    h(
      "div",
      { class: "columns" },
      card("Status", verdict(state)),
      card("Can another node be lost?", answer(state.can_lose_another, state.tolerance)),
      state.zones && card("Can a zone be lost?", answer(state.zones.can_lose_zone, state.zones.availability)),
      state.zones && card("Must quorum writes reach two zones?", answer(state.zones.min_zones_enforced, state.zones.durability)),
    ),
    downNodes(state),
    waysOut(state),
    capacity(state),
    security(state),
    h(
      "div",
      { class: "tiles" },
      figure("Read requests/s", "reads", latencies("reads")),
      figure("Write requests/s", "writes", latencies("writes")),
      figure("Failures/s", "failures", "requests and keys of batches"),
      figure("Hints", "hints", "waiting for a replica"),
    ),
    card("Nodes", table("Nodes", headings, nodes.map((node) => row(node, history)))),
  ];
}

/** The notes of `coterie status`, which do not change the verdict. @type {(state: State) => Content} */
function capacity({ capacity_notes }) {
  const items = capacity_notes.map((note) => {
    const text = note.replace(/^Warning: /, "");
    return h("li", {}, text !== note && [badge("warn", "warning"), " "], withCode(text));
  });
  return items.length > 0 && card("Disk space and healing", h("ul", { class: "findings" }, items));
}

/** These do not change the verdict. @type {(state: State) => Content} */
function security({ security_warnings }) {
  const items = security_warnings.map(({ nodes, message }) => h("li", {}, badge("warn", "warning"), " ", nodes.length > 0 && h("strong", {}, `${names(nodes)}: `), message));
  return items.length > 0 && card("Security", h("ul", { class: "findings" }, items));
}

/** @type {(node: ClusterNode, history: History) => Content[]} */
function row(node, history) {
  const { name, zone, grade, warnings, note, report, vitals } = node;
  const shown = [...warnings, note].filter(Boolean);
  const disk = vitals?.disk;
  return [
    name,
    [badge(...GRADES[grade]), shown.length > 0 && muted(shown.join("; "))],
    zone || UNKNOWN,
    report?.build ?? UNKNOWN,
    disk
      ? [bar(`Disk space used on ${name}`, disk.used, disk.used + disk.free), ` ${bytes(disk.free)} free`, muted(`${bytes(disk.data || disk.tables)} of data`)]
      : UNKNOWN,
    number(history.requestRate([node], ["reads", "writes"])),
    latency(history.latency([node], ["reads", "writes"], 0.99)),
    duration(report?.uptime_ms),
  ];
}
