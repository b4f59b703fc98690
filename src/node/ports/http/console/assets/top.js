// The busiest and largest keys, and recent slow requests.

import { h } from "./dom.js";
import { UNKNOWN, bytes, duration, latency, number, percent } from "./format.js";
import { badge, bar, card, muted, table } from "./parts.js";

/** @import { Content, Top, TopKey } from "./types" */

/** A longer name loses its middle, and is shown whole in its tooltip. */
const NAME_CHARS_MAX = 60;

/** @type {(report: Top) => Content} */
export function top(report) {
  const busiest = report.busiest.map((row) => [
    ...named(row),
    [bar("Share", row.share, 1), " ", percent(row.share)],
    number(row.reads_per_second),
    number(row.writes_per_second),
    list(row.replicas),
  ]);
  const largest = report.largest.map((row) => {
    const least = row.at_least && "at least ";
    return [...named(row), [least, bytes(row.bytes)], [least, number(row.items)], list(row.replicas)];
  });
  const slow = report.slow.map((row) => [
    ...subject(row),
    row.batch_size > 1 ? `${row.operation} (batch of ${row.batch_size})` : row.operation,
    latency(row.duration_micros),
    badge(row.outcome === "ok" ? "good" : "bad", row.outcome),
    [row.coordinator, row.forwarded_to && ` via ${row.forwarded_to}`],
    list(row.waited_for),
    duration(row.age_ms),
    client(row),
  ]);
  return [
    card("Load", h("p", {}, report.summary), report.warnings.map((text) => h("p", {}, badge("warn", "partial"), " ", text))),
    section("Busiest keys and groups", ["#Share", "#Reads/s", "#Writes/s", "Replicas"], busiest, "No key stands out.", "Rates are estimated from a sample. An item of an ordinary group counts for its group."),
    section("Largest keys and groups", ["#Size", "#Items", "Replicas"], largest, "None found of 1 KiB or more.", [
      "This covers what the nodes have read or written since they started. ",
      h("code", {}, "coterie top --scan"),
      " reads all keys.",
    ]),
    section("Slow requests", ["Operation", "#Took", "Outcome", "Coordinator", "Waited for", "#Ago", "Client"], slow, "None in the last 10 minutes.", `A sample of the requests that took over ${latency(report.slow_threshold_micros)} or timed out.`),
  ];
}

/** @type {(title: string, headings: string[], rows: Content[][], ifEmpty: string, note: Content) => Element} */
const section = (title, headings, rows, ifEmpty, note) =>
  card(title, rows.length ? table(title, ["Key", "Kind", ...headings], rows) : h("p", {}, ifEmpty), muted(note));

/** @type {(names: string[] | undefined) => string} */
const list = (names) => names?.join(", ") || UNKNOWN;

/** The name and the kind of what a slow request is about. @type {(row: Top["slow"][number]) => Content[]} */
function subject(row) {
  const { scope, kind, key, key_b64, database } = row;
  if (scope === "none") return [UNKNOWN, UNKNOWN];
  if (scope === "key" || kind === "hidden") return named(row);
  if (scope === "channel") return [shown(key, key_b64), scope];
  return [key === "" ? "(all)" : shown(key, key_b64), `${kind} ${scope}${database ? ` in database ${database}` : ""}`];
}

/** @type {(row: Top["slow"][number]) => string} */
function client({ client: address, client_name, library, user }) {
  const parts = [address, client_name && `name ${client_name}`, library && `library ${library}`, user && `user ${user}`];
  return parts.filter(Boolean).join(", ") || UNKNOWN;
}

/** The name and the kind. @type {(row: TopKey) => Content[]} */
function named({ kind, key, key_b64, database, group, group_b64, sort, sort_b64 }) {
  if (kind === "hidden") return [badge("none", "hidden: no read role"), UNKNOWN];
  if (sort === "") return [shown(group, group_b64), "register group"];
  if (sort ?? sort_b64) return [[shown(group, group_b64), ", sort ", shown(sort, sort_b64)], "register item"];
  return [shown(key, key_b64), database ? `register in database ${database}` : kind];
}

/** A name that is not UTF-8 is in base64, which the Key view accepts. @type {(utf8: string | undefined, base64: string | undefined) => Content} */
function shown(utf8, base64) {
  const name = utf8 ?? base64 ?? "";
  const chars = [...name];
  const kept = NAME_CHARS_MAX / 2;
  const text = chars.length > NAME_CHARS_MAX ? [...chars.slice(0, kept), "…", ...chars.slice(-kept)].join("") : name;
  const code = h("code", { class: "name", title: name }, text);
  return [code, utf8 === undefined && [" ", badge("none", "base64")]];
}
