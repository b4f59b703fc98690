// The pieces that the views share. Each state has a symbol and a word as well as a colour.

import { h } from "./dom.js";
import { byName, duration, number } from "./format.js";
import { CHART_WINDOW_MS } from "./history.js";

/** @import { Point } from "./history.js" */
/** @import { ClusterNode, Content, Tone } from "./types" */

/** A longer table is folded, and shows this many rows. */
const ROWS_MAX = 16;
const FOLDED_ROWS = 10;
/** The worst first. @type {ClusterNode["grade"][]} */
const GRADES = ["down", "impaired", "fine"];

const SYMBOLS = { good: "✓", warn: "!", bad: "✕", busy: "↻", none: "–" };

/**
 * Puts the nodes that need attention first. A node that is cut off has more warnings than its peers.
 * @type {(a: ClusterNode, b: ClusterNode) => number}
 */
export const byAttention = (a, b) =>
  GRADES.indexOf(a.grade) - GRADES.indexOf(b.grade) || b.warnings.length - a.warnings.length || Number(!a.note) - Number(!b.note) || byName(a.name, b.name);

/** @type {(tone: Tone, text: string) => Element} */
export const badge = (tone, text) =>
  h("span", { class: `badge ${tone}` }, h("span", { "aria-hidden": "true" }, SYMBOLS[tone]), " ", text);

/** @type {Record<string, Tone>} */
const VERDICTS = { ok: "good", changing: "busy", unavailable: "bad" };

/** The first line of `coterie status`. @type {(state: { verdict: string, summary: string }) => Content} */
export const verdict = (state) => statement(VERDICTS[state.verdict] ?? "warn", state.summary);

/** The answer to a question such as "Can another node be lost?". @type {(isYes: boolean, sentence: string) => Content} */
export const answer = (isYes, sentence) => statement(isYes ? "good" : "bad", sentence);

/** Shows the label before the colon as a badge. @type {(tone: Tone, sentence: string) => Content} */
export function statement(tone, sentence) {
  const [label = "", ...rest] = sentence.split(": ");
  return h("p", { class: "verdict" }, badge(tone, label), " ", h("span", {}, rest.join(": ")));
}

/** @type {(title: string, ...content: Content[]) => Element} */
export const card = (title, ...content) => h("section", { class: "card" }, h("h2", {}, title), content);

/** @type {(...content: Content[]) => Element} */
export const muted = (...content) => h("p", { class: "muted" }, content);

/** A region that scrolls sideways on a narrow screen, also by keyboard. @type {(label: string, content: Content) => Element} */
export const scrolling = (label, content) => h("div", { class: "scrolling", role: "region", "aria-label": label, tabindex: 0 }, content);

/** @type {(label: string, value: number, max: number) => Element} */
export const bar = (label, value, max) => h("progress", { "aria-label": label, value, max: max || 1 });

/**
 * A table whose first column names the rows. The most important rows must come first.
 * @param {string} label
 * @param {string[]} headings A heading that starts with "#" is that of a numeric column.
 * @param {Content[][]} rows
 * @returns {Element}
 */
export function table(label, headings, rows) {
  /** @type {(at: number) => Record<string, string>} */
  const aligned = (at) => ({ class: headings[at]?.startsWith("#") ? "numeric" : "" });
  const head = headings.map((text, at) => h("th", { scope: "col", ...aligned(at) }, text.replace(/^#/, "")));
  /** @type {(content: Content, at: number) => Element} */
  const cell = (content, at) => (at ? h("td", aligned(at), content) : h("th", { scope: "row" }, content));
  const folded = rows.length > ROWS_MAX ? rows.length - FOLDED_ROWS : 0;
  const body = rows.map((cells, at) => h("tr", at < rows.length - folded ? {} : { class: "folded" }, cells.map(cell)));
  const all = scrolling(label, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
  return h("div", { class: "foldable" }, all, folded > 0 && h("details", { class: "muted" }, h("summary", {}, `${folded} more rows`)));
}

/**
 * A current figure above a chart of its recent past.
 * @param {string} title
 * @param {string} figure
 * @param {string} detail
 * @param {Point[]} series
 * @returns {Element}
 */
export function tile(title, figure, detail, series) {
  const points = series.flatMap(({ at, value }) => (value === null ? [] : { at, value }));
  const [first, last] = [points[0]?.at ?? 0, points.at(-1)?.at ?? 0];
  const span = Math.max(last - first, CHART_WINDOW_MS / 4);
  const top = roundUp(Math.max(1, ...points.map((point) => point.value)));
  /** @type {(at: number) => string} */
  const x = (at) => (100 - (100 * (last - at)) / span).toFixed(1);
  const line = points.map(({ at, value }) => `${x(at)},${(30 - (30 * value) / top).toFixed(1)}`).join(" ");
  const chart = h(
    "svg",
    { class: "chart", viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" },
    h("polygon", { points: `${x(first)},30 ${line} 100,30` }),
    h("polyline", { points: line }),
  );
  /** @type {(axis: string, from: string, to: string) => Element} */
  const scale = (axis, from, to) => h("div", { class: `scale ${axis}` }, h("span", {}, from), h("span", {}, to));
  const plot = h("div", { class: "plot muted", "aria-hidden": "true" }, scale("y", number(top), "0"), chart, scale("x", `${duration(span)} ago`, "now"));
  return card(title, h("p", { class: "figure" }, figure), muted(detail), plot);
}

/** The next of 1, 2, 5, 10, 20, 50 and so on. @type {(value: number) => number} */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((step) => step * power >= value) ?? 10);
}
