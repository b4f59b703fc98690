// The state of the partitions, ownership, and the progress of ring changes and rebuilds.

import { h } from "./dom.js";
import { downNodes, waysOut } from "./down.js";
import { UNKNOWN, byName, count, duration, names, number, percent } from "./format.js";
import { sum } from "./history.js";
import { partitions } from "./partitions.js";
import { badge, bar, card, muted, table, verdict } from "./parts.js";

/** @import { History } from "./history.js" */
/** @import { ClusterNode, Content, Owner, Ring, State } from "./types" */

/** @type {(state: State, history: History) => Content} */
export function ring(state, history) {
  const { ring, nodes } = state;
  if (!ring) return card("No ring yet", h("p", {}, "The cluster is not bootstrapped."));
  const { change } = ring;
  const layout = `Version ${ring.version} has ${count(ring.partitions, "partition")} with ${count(ring.replicas, "replica")} each.`;
  const rebuilds = nodes.map(({ name, report }) =>
    // A node that waits to join has no partitions to rebuild.
    report?.rebuilding && report.partitions
      ? card(
          `Rebuild of ${name}`,
          progress("partition", Math.max(report.partitions, report.rebuilding), report.rebuilding, history.trend(`rebuild ${name}`).msLeft),
          report.rebuild_waits_for.length > 0 && muted(`Copying from ${names(report.rebuild_waits_for)}.`),
        )
      : null,
  );
  return [
    card("Status", verdict(state)),
    partitions(ring, nodes),
    downNodes(state),
    waysOut(state),
    change
      ? card(
          `Ring change ${change.way}`,
          progress("transfer", change.transfers, change.transfers_left, history.trend(`change ${change.way}`).msLeft),
          muted(layout, ` So far, ${change.stage}.`),
          change.waits.length > 0 &&
            h("details", {}, h("summary", {}, `Waiting for ${count(change.waits.length, "node")}`), change.waits.map((wait) => h("p", {}, wait))),
        )
      : card("Placement", h("p", {}, layout, " No ring change is in progress.")),
    rebuilds,
    ownership(ring, nodes),
  ];
}

/** @type {(unit: string, all: number, left: number, msLeft: number | null) => Content} */
function progress(unit, all, left, msLeft) {
  const estimate = !left ? "finishing" : msLeft === null ? "time left not known yet" : `about ${duration(msLeft)} left`;
  return [
    h("p", {}, badge("busy", percent(all ? Math.floor((1000 * (all - left)) / all) / 1000 : 1)), ` ${number(all - left)} of ${count(all, unit)} done · ${estimate}`),
    h("div", { class: "wide" }, bar(`Completed ${unit}s`, all - left, all)),
  ];
}

/** @type {(ring: Ring, nodes: ClusterNode[]) => Content} */
function ownership({ owners, change }, nodes) {
  /** @type {(some: Owner[]) => number} */
  const held = (some) => sum(some.map((owner) => owner.partitions));
  /** The cells that show what these owners hold. `most` is a full bar. @type {(some: Owner[], most: number) => Content[]} */
  const share = (some, most) => {
    const [before, now] = [sum(some.map((owner) => owner.partitions_before)), held(some)];
    return [[bar("Share", now, most), ` ${percent(now / held(owners))}`], change && before !== now ? `${number(before)} → ${number(now)}` : number(now)];
  };
  const most = Math.max(...owners.map((owner) => owner.partitions));
  const byNode = owners
    .map((owner) => ({
      ...owner,
      move: change && (!owner.partitions ? "leaving" : !owner.partitions_before ? "joining" : ""),
      isDown: nodes.some((node) => node.name === owner.name && node.grade === "down"),
    }))
    .sort((a, b) => Number(b.isDown) - Number(a.isDown) || Number(!a.move) - Number(!b.move) || byName(a.name, b.name))
    .map((it) => [[it.name, " ", it.move && badge("busy", it.move), it.isDown && badge("bad", "down")], ...share([it], most), number(it.weight), it.zone || UNKNOWN]);
  const byZone = [...new Set(owners.map((owner) => owner.zone))].sort(byName).map((zone) => {
    const members = owners.filter((owner) => owner.zone === zone);
    return [zone || "no zone", ...share(members, held(owners)), number(members.length)];
  });
  return [
    card("Ownership by zone", table("Ownership by zone", ["Zone", "Share", "#Replicas", "#Nodes"], byZone)),
    card("Ownership by node", table("Ownership by node", ["Node", "Share", "#Replicas", "#Weight", "Zone"], byNode)),
  ];
}
