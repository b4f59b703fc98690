// What each replica stores for one key.

import { fetchJson } from "./api.js";
import { h } from "./dom.js";
import { UNKNOWN, bytes, count, time } from "./format.js";
import { badge, card, muted, table } from "./parts.js";
import { registerCard } from "./register.js";

/** @import { Content, Explanation, Read, RegisterExplanation, Replica, Sibling, Tone } from "./types" */

const KEY_BYTES_MAX = 4096;
const ITEM_NAME_BYTES_MAX = 219;

/** @type {Record<Replica["state"], [Tone, string]>} */
const STATES = {
  current: ["good", "current"],
  nothing: ["none", "absent"],
  stale: ["warn", "stale"],
  differs: ["bad", "differs"],
  damaged: ["bad", "corrupt"],
  unknown: ["warn", "unknown"],
};

/**
 * Looks a key up.
 * @param {string} typed
 * @param {string | null} sort With a sort key, `typed` is a group.
 * @param {boolean} isBase64
 * @param {boolean} isRegister
 * @returns {Promise<Content>}
 */
export async function explain(typed, sort, isBase64, isRegister) {
  const raw = (/** @type {string} */ text) => new TextEncoder().encode(text);
  const [most, limited] = sort === null ? [KEY_BYTES_MAX, "A key has"] : [ITEM_NAME_BYTES_MAX, "A group and a sort key together have"];
  if (raw(typed + (sort ?? "")).length > (isBase64 ? 2 : 1) * most) return failure(`${limited} at most ${most} bytes.`);
  const encoded = (/** @type {string} */ text) => encodeURIComponent(isBase64 ? text.trim() : btoa(String.fromCharCode(...raw(text))));
  const item = sort === null ? "" : `&sort_b64=${encoded(sort)}`;
  const reply = await fetchJson(`key?key_b64=${encoded(typed)}${item}&register=${isRegister}`);
  if (!reply.ok) return failure(`The lookup failed: ${reply.message}.`);
  if (isRegister) {
    const register = /** @type {RegisterExplanation} */ (reply.body);
    return registerCard(register, summary(typed, register), replicaState);
  }
  const found = /** @type {Explanation} */ (reply.body);
  const headings = ["Node", "Role", "State", "Sibling", "Write", "Kind", "#Size", "Written", "Expires"];
  const rows = [
    ...found.homes.flatMap((home, at) => copy([home.name, `replica ${at + 1}`, replicaState(home)], home.siblings, found.read)),
    ...found.elsewhere.flatMap(({ holder, hint_for, damaged, siblings }) =>
      copy([holder, hint_for ? `hint for ${hint_for}` : "not a replica", damaged ? badge("bad", "corrupt") : badge("none", "stored")], siblings, found.read),
    ),
    ...found.unknown_fallbacks.flatMap((name) => copy([name, "fallback", badge("warn", "unknown")], [], null)),
  ];
  return card(
    "Replicas",
    summary(found.item ?? typed, found),
    h("p", { id: "get" }, getResult(found)),
    table("Replicas", headings, rows),
    muted(`Partition ${found.partition}, as of ${time(Date.now())}. A write in flight can make a replica look stale, so check again to be sure.`),
  );
}

/** @type {(typed: string, found: { agree: boolean, verdict: string }) => Content} */
const summary = (typed, { agree, verdict }) => [
  h("p", {}, h("code", { id: "explained" }, typed)),
  h("p", { class: "verdict" }, agree ? badge("good", "in sync") : badge("warn", "warning"), " ", h("span", {}, verdict)),
];

/** @type {(message: string) => Content} */
const failure = (message) => h("p", { class: "card failure" }, badge("bad", "error"), " ", message);

/** @type {(read: Read) => string} */
function describeRead({ values, conflict }) {
  const all = values.length;
  if (!all) return "A Get finds no value.";
  if (conflict) return "The key is in conflict: concurrent updates left siblings that differ. A Get fails, unless it asks for all_siblings or latest.";
  if (conflict === null) return "The copies have concurrent writes. A Get returns the last one written, or reports a conflict.";
  return all > 1
    ? `The key has ${all} siblings, which were written concurrently. A Get returns sibling ${all}, the last one written, or all of them with all_siblings.`
    : "The key has one value, and a Get returns it.";
}

/** @type {(found: Explanation) => string} */
function getResult({ read, agree }) {
  if (!read) return "No replica that is in sync answered, so the result of a Get is not known.";
  const result = describeRead(read);
  return agree ? result : `${result} This assumes that the Get reaches its quorum and reads the newest of these copies.`;
}

/** The same write has the same label in every copy. @type {(dot: string, read: Read | null) => Content} */
function label(dot, read) {
  if (!read) return UNKNOWN;
  const [place, all] = [read.values.indexOf(dot) + 1, read.values.length];
  if (!place) return read.superseded.includes(dot) ? "superseded" : "not returned";
  return [all > 1 ? `sibling ${place} of ${all} ` : "only value ", place === all && read.conflict === false && badge("good", "Get returns this")];
}

/** @type {(replica: Omit<Replica, "siblings">) => Content} */
function replicaState({ state, lacks, superseded, because, rebuilding }) {
  const details = [
    lacks?.length && `${count(lacks.length, "write")} missing`,
    superseded?.length && `${count(superseded.length, "write")} superseded`,
    rebuilding && "being rebuilt",
    because,
  ].filter(Boolean);
  return [badge(...STATES[state]), details.length > 0 && muted(details.join("; "))];
}

/** A row for each sibling. The first one also says where the copy is. @type {(place: Content[], siblings: Sibling[], read: Read | null) => Content[][]} */
function copy(place, siblings, read) {
  if (!siblings.length) return [[...place, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN]];
  return siblings.map(({ dot, kind, hidden, value_bytes, written_ms, expires_ms }, at) => [
    ...(at ? place.map(() => null) : place),
    label(dot, read),
    h("code", {}, dot),
    hidden ? "hidden value" : kind,
    bytes(value_bytes),
    time(written_ms),
    time(expires_ms),
  ]);
}
