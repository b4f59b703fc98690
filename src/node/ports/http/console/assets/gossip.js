// Who sees whom, and the timeline of membership.

import { h } from "./dom.js";
import { byName, names, time } from "./format.js";
import { badge, card, muted, scrolling, table } from "./parts.js";

/** @import { Content, Sight, State, Tone } from "./types" */
/** @typedef {State["nodes"][number] & { at: number }} Placed A node and its position in `sees`. */

/** The tone, symbol and meaning of a cell. @type {Record<Sight | "silent", [Tone, string, string]>} */
const CELLS = {
  alive: ["good", "✓", "alive"],
  unreachable: ["warn", "⊘", "alive, but not connected"],
  suspect: ["warn", "?", "suspect"],
  down: ["bad", "✕", "down"],
  unknown: ["none", "○", "not discovered"],
  silent: ["none", "·", "no report"],
};

/** @type {Record<string, [Tone, string]>} */
const EVENTS = {
  started: ["none", "started"],
  joined: ["busy", "joined"],
  left: ["busy", "left"],
  replaced: ["busy", "got a new node ID"],
  down: ["bad", "went down"],
  back: ["good", "came back"],
};

const FINDINGS_MAX = 8;
/** A larger matrix has small cells and takes the whole width. */
const SMALL_NODES_MAX = 6;
/** More do not fit the page. */
const MATRIX_NODES_MAX = 32;

/** @type {(state: State) => Content} */
export function gossip(state) {
  const nodes = state.nodes.map((node, at) => ({ ...node, at })).sort((a, b) => byName(a.name, b.name));
  const legend = Object.values(CELLS).map(([tone, symbol, meaning]) => h("li", {}, h("span", { class: `cell ${tone}` }, symbol), " ", meaning));
  const events = state.events.map(({ at_ms, member, kind, seen_by }) => [
    time(at_ms),
    member,
    badge(...(EVENTS[kind] ?? ["none", kind])),
    names(seen_by.toSorted(byName)),
  ]);
  const shown = nodes.length > MATRIX_NODES_MAX ? mostTroubled(nodes) : nodes;
  const part = shown !== nodes && ` The matrix has ${shown.length} of ${nodes.length} nodes, starting with those that have the most problems.`;
  const cards = [
    card(
      "Who sees whom",
      h("ul", { class: "findings" }, findings(nodes).map((finding) => h("li", {}, finding))),
      muted("Each row shows how one node sees the nodes in the columns.", part),
      scrolling("Who sees whom", matrix(shown)),
      h("ul", { class: "legend" }, legend, h("li", {}, h("span", { class: "cell one-way" }, "\u00a0"), " one-way")),
    ),
    card("Membership events", table("Membership events", ["Time", "Node", "Event", "Seen by"], events)),
  ];
  return nodes.length > SMALL_NODES_MAX ? cards : h("div", { class: "columns" }, cards);
}

/** @type {(nodes: Placed[]) => Placed[]} */
function mostTroubled(nodes) {
  /** @type {(observer: Placed, subject: Placed) => boolean} */
  const misses = (observer, subject) => (observer.sees[subject.at] ?? "alive") !== "alive";
  const scored = nodes.map((node) => ({ node, problems: nodes.filter((other) => !node.report || misses(node, other) || misses(other, node)).length }));
  const ranked = scored.sort((a, b) => b.problems - a.problems).map(({ node }) => node);
  // A lost zone must leave room for the nodes that report on it.
  return ranked.filter((node, at) => node.report || at < MATRIX_NODES_MAX / 2).slice(0, MATRIX_NODES_MAX);
}

/**
 * Whether packets pass only from `observer` to `subject`. A connection needs both directions, so
 * both nodes lose it. Gossip datagrams show which direction still works.
 * @type {(observer: Placed, subject: Placed) => boolean}
 */
function isOneWay(observer, subject) {
  const isDeaf = observer.vitals ? !hears(observer, subject) && observer.sees[subject.at] !== "alive" : !observer.report;
  return isDeaf && hears(subject, observer);
}

/** @type {(listener: Placed, speaker: Placed) => boolean} */
const hears = (listener, speaker) => listener.vitals?.hears.includes(speaker.name) ?? false;

/** @type {(nodes: Placed[]) => Element} */
function matrix(nodes) {
  /** @type {(observer: Placed, subject: Placed) => Element} */
  const cell = (observer, subject) => {
    const [tone, symbol, meaning] = CELLS[observer.sees[subject.at] ?? "silent"];
    const oneWay = isOneWay(observer, subject);
    const label = `${observer.name} sees ${subject.name}: ${meaning}${oneWay ? " (one-way)" : ""}`;
    return h("td", { class: `cell ${tone}${oneWay ? " one-way" : ""}`, title: label, "aria-label": label }, symbol);
  };
  const head = nodes.map((node) => h("th", { scope: "col" }, h("span", {}, node.name)));
  const rows = nodes.map((observer) => h("tr", {}, h("th", { scope: "row" }, observer.name), nodes.map((subject) => cell(observer, subject))));
  const size = nodes.length > SMALL_NODES_MAX ? "large" : "small";
  return h("table", { class: `matrix ${size}` }, h("thead", {}, h("tr", {}, h("td", {}), head)), h("tbody", {}, rows));
}

/** What the matrix shows, in words. @type {(nodes: Placed[]) => Content[]} */
function findings(nodes) {
  /** @type {(some: Placed[]) => string} */
  const named = (some) => names(some.map((node) => node.name));
  const oneWay = nodes.flatMap((observer) => {
    const lost = nodes.filter((subject) => isOneWay(observer, subject));
    const back = observer.vitals ? "nothing arrives in the other direction" : "it does not answer";
    return lost.length ? [[badge("warn", "one-way"), ` Gossip from ${observer.name} reaches ${named(lost)}, but ${back}.`]] : [];
  });
  const others = nodes.flatMap((subject) =>
    /** @type {const} */ (["down", "suspect", "unreachable", "unknown"]).flatMap((sight) => {
      const observers = nodes.filter((observer) => observer.sees[subject.at] === sight && !isOneWay(observer, subject));
      const [tone, , meaning] = CELLS[sight];
      return observers.length ? [[badge(tone, sight), ` ${subject.name} is ${meaning}, as seen by ${named(observers)}.`]] : [];
    }),
  );
  const silent = nodes.filter((node) => !node.report);
  const all = [...oneWay, ...(silent.length ? [[badge("none", "no report"), ` ${named(silent)} did not answer.`]] : []), ...others];
  if (!all.length) return [[badge("good", "agreed"), " Every node sees every other node as alive."]];
  return all.length > FINDINGS_MAX ? [...all.slice(0, FINDINGS_MAX), `There are ${all.length - FINDINGS_MAX} more.`] : all;
}
