// The console with generated data for 100 nodes, on a desktop and on a phone.

import assert from "node:assert/strict";
import { test } from "node:test";
import { openPage } from "./browser.js";
import { startCluster } from "./cluster.js";

const [DOWN, DEAF, JOINING] = [7, 62, 99];
const NODES = 100;
const isCut = (from, to) => from < 3 && to === DEAF;
const MARKUP = "<b>zone</b>";

/** A real state, grown to `NODES`, `second` seconds into a join with one node down. */
function grown(real, second) {
  const [model] = real.nodes;
  const numbers = [...Array(NODES).keys()];
  const zone = (at) => ["eu-west-1a", "eu-west-1b", MARKUP][at % 3];
  const sight = (from, to) => (to === DOWN ? (from % 9 ? "down" : "suspect") : isCut(from, to) || isCut(to, from) ? "unreachable" : "alive");
  const requests = (rate) => ({ buckets: [0, 0, 50, 40, 8, 2].map((share) => (share * rate * second) / 100), failed: 0 });
  const node = (at) => ({
    ...model,
    name: `node-${at}`,
    process: `${at}`,
    zone: zone(at),
    report: { ...model.report, hints: at % 5 ? 0 : 100 * second },
    sees: numbers.map((to) => sight(at, to)),
    vitals: {
      ...model.vitals,
      uptime_ms: 1000 * second,
      reads: requests(900),
      writes: requests(300),
      hints: at % 5 ? {} : { [`node-${DOWN}`]: { count: 100 * second, bytes: 19_000 * second } },
      hears: isCut(at, DEAF) ? [`node-${DEAF}`] : [],
      read_repairs: at * second,
      ...(at === DEAF && { gc_rounds_open: 2, gc_round_age_ms: 30 * 3_600_000 }),
    },
    ...(at === DEAF && { grade: "impaired", warnings: ["7 nodes cannot reach it"] }),
    ...(at === DOWN && { grade: "down", downtime: { ms: 600_000, is_lower_bound: true }, report: null, vitals: null, sees: numbers.map(() => null) }),
    ...(at === DOWN && { warnings: ["down in gossip", "99 nodes cannot reach it", "does not answer"] }),
  });
  const owner = (at) => ({ name: `node-${at}`, zone: zone(at), weight: 1, partitions: 410, partitions_before: at === JOINING ? 0 : 424 });
  const stage = "of 100 members, 99 have acknowledged the new version, 0 have transferred their data, 0 read from it";
  const change = { way: "from version 4 to 5", stage, waits: ["node-7 (sync for 9 s)"], transfers: 1230, transfers_left: 1000 - second };
  const partitions = [...Array(4096).keys()];
  const drawing = {
    states: partitions.map((at) => Number([DOWN, DOWN - 1, DOWN - 2].includes(at % NODES))).join(""),
    first_replicas: partitions.map((at) => at % NODES),
    causes: [{ state: 1, missing: [`node-${DOWN}`], partitions: 411 }],
  };
  return {
    ...real,
    verdict: "degraded",
    can_lose_another: false,
    summary: "DEGRADED: 411 under-replicated and 0 unavailable partitions; down: node-7; warnings on node-0, node-1, node-2, node-3, node-4, node-5, node-6, node-62",
    capacity_notes: [`Warning: the cluster has too little disk space \`${MARKUP}\``],
    advice: [{ goal: "To restore the replicas of node-7", ways_out: [{ text: "start node-7" }, { text: `run \`${MARKUP}\`` }] }],
    security_warnings: [{ nodes: ["node-1", "node-2"], message: `a certificate expires soon ${MARKUP}` }],
    tolerance: "No: if another node fails, some keys will have fewer than 2 of their 3 replicas.",
    zones: { availability: `No: without zone ${MARKUP}, 411 partitions would have no quorum.`, durability: "Unknown: could not read the setting of node-7." },
    nodes: numbers.map(node),
    events: [DOWN, JOINING].map((at) => ({
      at_ms: real.events[0].at_ms - 1000 * at,
      member: `node-${at}`,
      kind: at === DOWN ? "down" : "joined",
      seen_by: numbers.filter((other) => other !== at).map((other) => `node-${other}`),
    })),
    ring: { ...real.ring, version: 5, replicas: 3, owners: numbers.map(owner), ...drawing, change },
  };
}

for (const [name, options] of Object.entries({
  large: {},
  "large-phone-dark": { viewport: { width: 360, height: 740 }, colorScheme: "dark" },
})) {
  test(`${NODES} nodes are readable: ${name}`, async (t) => {
    const { page, sees, go, explain, tour, finish } = await openPage(t, options);
    const cluster = await startCluster(t, { nodes: 1 });
    const real = await (await fetch(`${cluster.url}/api/state`)).json();
    let second = 0;
    await page.route("**/ui/api/state", (route) => route.fulfill({ json: grown(real, ++second) }));
    await page.goto(cluster.url);
    await sees(".card:has(.chart)", "Read requests/s89,100p50 0.5 ms · p99 3.8 ms");
    await sees("tbody tr:first-child", "node-7✕ down");
    await sees(".findings li", "start node-7");
    await sees("tbody tr:nth-child(2)", "node-62! warning7 nodes cannot reach it");
    await sees(".verdict", /down: node-7; warnings on node-0, .*, node-62$/);
    const rows = page.locator("[aria-label=Nodes] tbody tr:visible");
    assert.equal(await rows.count(), 10);
    await page.getByText("90 more rows").click();
    assert.equal(await rows.count(), NODES);
    await page.getByText("90 more rows").click();
    await sees("td", MARKUP);
    await sees(".verdict", `without zone ${MARKUP}`);
    await sees("td", "at least 10 min");
    await sees("li", `node-1, node-2: a certificate expires soon ${MARKUP}`);

    await go("Gossip");
    await sees("li", "Gossip from node-62 reaches node-0, node-1, node-2, but nothing arrives");
    assert.equal(await page.locator(".matrix .one-way").count(), 3);
    assert.deepEqual((await page.locator(".matrix tbody th").allInnerTexts()).slice(0, 3), ["node-7", "node-62", "node-0"]);
    await go("Repair");
    await sees("p", "node-7: down or unreachable");
    await sees("[aria-label='Tombstone GC'] tr", /^node-62.*stuck 30 h$/);
    await go("Ring");
    await sees("[aria-label='Ownership by node'] tbody tr:nth-child(2)", "node-99 ↻ joining");
    await sees(".card", /of 1,230 transfers done · about \d+ min left/);

    // Updates keep the focus, and what the reader has opened.
    await page.locator("summary", { hasText: "Waiting for" }).press("Enter");
    await page.waitForResponse("**/ui/api/state");
    await page.waitForResponse("**/ui/api/state");
    assert.equal(await page.locator("details[open] > summary:focus").count(), 1);
    await cluster.run(["set", "cart", "v", "--ttl", "1h"]);
    await explain("cart");
    await tour(name);
    finish();
  });
}
