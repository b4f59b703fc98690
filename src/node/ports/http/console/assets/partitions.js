// The drawing of the ring. The node decides each partition's state; this only shows it.

import { h } from "./dom.js";
import { byName, count, names, number, percent } from "./format.js";
import { badge, card, muted, table } from "./parts.js";

/** @import { ClusterNode, Content, Ring, Tone } from "./types" */

/**
 * By the digit in `Ring.states`. Each state has its own pattern and width as well as a colour.
 * @type {{ name: string, tone: Tone, width: number, pattern: string, meaning: string }[]}
 */
const STATES = [
  { name: "fully replicated", tone: "good", width: 16, pattern: "", meaning: "All their replicas are in sync." },
  { name: "under-replicated", tone: "warn", width: 32, pattern: "M0 3H6", meaning: "A replica is missing, but quorum requests succeed." },
  { name: "unavailable", tone: "bad", width: 48, pattern: "M0 3H6M3 0V6", meaning: "Quorum reads or strict writes fail." },
];
/** The outer radius of the partitions. The arcs, marks and names of the nodes lie beyond it. */
const RADIUS = 130;
/** With more nodes, only those that are down are named, and only if they are few. */
const NAMED_MAX = 16;
const NAMED_DOWN_MAX = 4;
const NAME_LENGTH_MAX = 14;

/** @type {(ring: Ring, nodes: ClusterNode[]) => Content} */
export function partitions(ring, nodes) {
  const states = [...ring.states].map(Number);
  const numbers = STATES.map((_, state) => states.flatMap((it, partition) => (it === state ? partition : [])));
  const legend = STATES.map(({ name, tone, meaning }, state) => {
    const found = numbers[state] ?? [];
    return h(
      "li",
      { class: found.length ? "" : "empty" },
      h("svg", { class: "swatch", viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { class: `segment ${tone}`, d: "M1 1H23V23H1Z", fill: `url(#fill-${tone})` })),
      h(
        "div",
        {},
        h("p", {}, h("strong", {}, `${number(found.length)} ${name}`), found.length > 0 && ` (${percent(found.length / states.length)})`),
        found.length > 0 && muted(meaning),
        state > 0 && found.length > 0 && h("details", { class: "muted" }, h("summary", {}, "Partition numbers"), h("p", { class: "numbers", tabindex: 0 }, ranges(found))),
      ),
    );
  });
  const causes = ring.causes.map(({ state, missing, partitions }) => [
    badge(STATES[state]?.tone ?? "none", STATES[state]?.name ?? ""),
    number(partitions),
    h("p", {}, missing.length ? names(missing.toSorted(byName)) : "none, but a node cannot reach them"),
  ]);
  return card(
    "Partitions",
    h(
      "div",
      { class: "columns" },
      h("div", {}, drawing(ring, states, nodes), muted("Each partition is drawn once, beside the node that is its first replica.")),
      h("div", { class: "stack" }, h("ul", { class: "states" }, legend), causes.length > 0 && table("Missing replicas", ["State", "#Partitions", "Missing replicas"], causes)),
    ),
  );
}

/** @type {(ring: Ring, states: number[], nodes: ClusterNode[]) => Element} */
function drawing({ owners, first_replicas }, states, nodes) {
  const shares = owners.map(({ name }, at) => {
    const own = states.filter((_, partition) => first_replicas[partition] === at);
    return { name, own, isDown: nodes.some((node) => node.name === name && node.grade === "down") };
  });
  const down = shares.filter((share) => share.isDown).length;
  let end = 0;
  const sectors = shares.filter(({ own }) => own.length).sort((a, b) => byName(a.name, b.name)).map(({ name, own, isDown }) => {
    const start = end;
    const segments = STATES.map(({ name: label, tone, width }, state) => {
      const size = own.filter((it) => it === state).length;
      const d = band(end, (end += size / states.length), RADIUS - width, RADIUS);
      return size > 0 && h("path", { class: `segment ${tone}`, d, fill: `url(#fill-${tone})` }, h("title", {}, `${count(size, "partition")} of ${name}: ${label}`));
    });
    return [segments, nodeMark(name, isDown, start, end, owners.length <= NAMED_MAX || (isDown && down <= NAMED_DOWN_MAX))];
  });
  const patterns = STATES.map(({ tone, pattern }) =>
    h("pattern", { id: `fill-${tone}`, class: tone, width: 6, height: 6, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" }, h("rect", { width: 6, height: 6 }), h("path", { d: pattern })),
  );
  const [all, up] = [count(states.length, "partition"), `${owners.length - down} of ${count(owners.length, "node")} up`];
  return h(
    "svg",
    { class: "ring", viewBox: "-270 -190 540 380", role: "img", "aria-label": `The ring: ${all}, ${up}` },
    patterns,
    sectors,
    h("text", { y: -10, "text-anchor": "middle" }, all),
    h("text", { y: 12, "text-anchor": "middle", class: "strong" }, up),
  );
}

/**
 * A node's arc, with its mark and name at the middle.
 * @type {(name: string, isDown: boolean, start: number, end: number, isNamed: boolean) => Element}
 */
function nodeMark(name, isDown, start, end, isNamed) {
  const [middle, gap] = [(start + end) / 2, Math.min(0.004, (end - start) / 8)];
  const [[x, y], [nameX, nameY]] = [point(middle, RADIUS + 16), point(middle, RADIUS + 36)];
  const short = name.length > NAME_LENGTH_MAX ? `…${name.slice(1 - NAME_LENGTH_MAX)}` : name;
  const anchor = Math.abs(nameX) < 20 ? "middle" : nameX < 0 ? "end" : "start";
  return h(
    "g",
    { class: `node ${isDown ? "bad" : "none"}` },
    h("title", {}, `${name} is ${isDown ? "down" : "up"}`),
    h("path", { d: band(start + gap, end - gap, RADIUS + 15, RADIUS + 17) }),
    isNamed && [
      h("circle", { cx: x, cy: y, r: isDown ? 11 : 6 }),
      isDown && h("text", { x, y, "text-anchor": "middle", class: "cross" }, "✕"),
      h("text", { x: nameX, y: nameY, "text-anchor": anchor }, isDown ? `${short} down` : short),
    ],
  );
}

/** Clockwise from the top, where a whole turn is 1. @type {(turn: number, radius: number) => [number, number]} */
function point(turn, radius) {
  const angle = 2 * Math.PI * turn;
  return [Number((radius * Math.sin(angle)).toFixed(2)), Number((-radius * Math.cos(angle)).toFixed(2))];
}

/** The outline of a part of the ring. It has two arcs a side, because one cannot make a whole circle. @type {(start: number, end: number, inner: number, outer: number) => string} */
function band(start, end, inner, outer) {
  /** @type {(radius: number, sweep: number, to: number) => string} */
  const side = (radius, sweep, to) => [(start + end) / 2, to].map((turn) => `A${radius},${radius} 0 0 ${sweep} ${point(turn, radius)}`).join("");
  return `M${point(start, outer)}${side(outer, 1, end)}L${point(end, inner)}${side(inner, 0, start)}Z`;
}

/** Shortens 1, 2, 3, 7 to "1–3, 7". @type {(sorted: number[]) => string} */
function ranges(sorted) {
  const starts = sorted.filter((it, at) => sorted[at - 1] !== it - 1);
  const ends = sorted.filter((it, at) => sorted[at + 1] !== it + 1);
  return starts.map((start, at) => (ends[at] === start ? `${start}` : `${start}–${ends[at]}`)).join(", ");
}
