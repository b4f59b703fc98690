// What each replica stores for one register.

import { h } from "./dom.js";
import { UNKNOWN, bytes, time } from "./format.js";
import { card, muted, table } from "./parts.js";

/** @import { Content, RegisterExplanation, RegisterReplica } from "./types" */

const HEADINGS = ["Node", "State", "Promise", "Stamp", "Kind", "Version", "#Size", "Expires"];

/**
 * @param {RegisterExplanation} found
 * @param {Content} summary The key and the verdict.
 * @param {(replica: RegisterReplica) => Content} state
 * @returns {Content}
 */
export function registerCard(found, summary, state) {
  const rows = found.replicas.map((replica) => {
    const { name, promise, stored } = replica;
    const cells = stored
      ? [h("code", {}, stored.stamp), stored.kind, h("code", {}, stored.version), bytes(stored.value_bytes), time(stored.expires_ms)]
      : HEADINGS.slice(3).map(() => UNKNOWN);
    return [name, state(replica), promise === null ? UNKNOWN : h("code", {}, `${promise}`), ...cells];
  });
  return card(
    "Replicas of the register",
    summary,
    table("Replicas", HEADINGS, rows),
    muted(`Partition ${found.partition}, as of ${time(Date.now())}. The highest stamp is the newest state. A write in flight can make a replica look stale.`),
  );
}
