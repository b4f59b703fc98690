// Rates and estimates, without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { History } from "../../src/node/ports/http/console/assets/history.js";

function node(process, uptime_ms, reads, hints) {
  const vitals = { uptime_ms, reads: { buckets: [reads], failed: 0 }, writes: { buckets: [], failed: 0 }, hints };
  return { name: "a", process, report: null, vitals };
}

function historyOf(nodes) {
  const history = new History();
  nodes.forEach((one, at) => history.add({ nodes: [one], ring: null, latency_bounds_micros: [100] }, 1000 * at));
  return history;
}

test("a rate survives repeated, late and restarted counters", () => {
  const rate = (...readings) => historyOf(readings.map((reading) => node(...reading, {}))).series("reads").at(-1).value;
  assert.equal(rate(["p", 1000, 10]), null);
  assert.equal(rate(["p", 1000, 10], ["p", 3000, 50], ["p", 3000, 50], ["p", 2000, 30]), 20);
  assert.equal(rate(["p", 1000, 10], ["p", 61_000, 70]), 1);
  assert.equal(rate(["p", 9000, 900], ["q", 1000, 0]), null);
  assert.equal(rate(["p", 9000, 900], ["q", 1000, 0], ["q", 2000, 7]), 7);
});

test("failures count as requests, but not toward the latency", () => {
  const [before, after] = [node("p", 1000, 0, {}), node("p", 2000, 10, {})];
  after.vitals.reads.failed = 30;
  const history = historyOf([before, after]);
  assert.equal(history.requestRate([after], ["reads"]), 40);
  assert.equal(history.latency([after], ["reads"], 0.5), 50);
});

test("the time left counts only from the turn of a trend", () => {
  const trend = (...counts) => historyOf(counts.map((count, at) => node("p", at, 0, { b: { count } }))).trend("hints a b");
  assert.deepEqual(trend(100, 200, 300), { perSecond: 100, msLeft: null });
  assert.deepEqual(trend(100, 500, 900, 900, 900, 800, 700), { perSecond: -100, msLeft: 7000 });
  assert.deepEqual(trend(900, 800, 800, 800, 800, 800, 800, 800), { perSecond: 0, msLeft: null });
  assert.deepEqual(trend(5), { perSecond: 0, msLeft: null });
});
