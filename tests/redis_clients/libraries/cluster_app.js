// The cluster client of the package in the first argument. membership.py describes the rest.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const [name, ...ports] = process.argv.slice(2);
const [library, isIoredis] = [await import(name), name === "ioredis"];
const { version } = JSON.parse(readFileSync(`node_modules/${name}/package.json`));
const seeds = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const cluster = isIoredis
  ? new library.Cluster(seeds)
  : library.createCluster({ rootNodes: seeds.map((socket) => ({ socket })) });
// An unhandled event would end the process. Commands report their own errors.
cluster.on("error", () => {});
if (!isIoredis) await cluster.connect();

async function fromMasters(ask) {
  if (isIoredis) return (await Promise.all(cluster.nodes("master").map(ask))).flat();
  // Version 4 lists a master once for each of its slot ranges, also with Redis. The manual says so.
  const masters = name === "redis4" ? [...new Set(cluster.masters)] : cluster.masters;
  return (await Promise.all(masters.map(async (master) => ask(await cluster.nodeClient(master))))).flat();
}

async function scan(master) {
  const keys = [];
  for await (const page of isIoredis ? master.scanStream({ count: 100 }) : master.scanIterator({ COUNT: 100 })) {
    keys.push(page);
  }
  return keys.flat();
}

const count = (master) => (isIoredis ? master.dbsize() : master.dbSize());
const operations = {
  set: (keys) => Promise.all(keys.map((key) => cluster.set(key, key))),
  get: (keys) => Promise.all(keys.map((key) => cluster.get(key))),
  keys: () => fromMasters((master) => master.keys("*")),
  scan: () => fromMasters(scan),
  dbsize: async () => (await fromMasters(count)).reduce((sum, one) => sum + one),
  version: async () => `${isIoredis ? name : "node-redis"} ${version}`,
};

for await (const line of createInterface({ input: process.stdin })) {
  const [operation, keys] = JSON.parse(line);
  const reply = operations[operation](keys).then(
    (value) => ({ value }),
    (error) => ({ error: String(error) }),
  );
  // node-redis queues the commands for a dead node without a time limit.
  const result = await Promise.race([reply, sleep(keys.length ? 5000 : 30_000, { error: "no reply" })]);
  // After a kill, node-redis 4 and 5 refresh their map only on a lone read from a survivor.
  for (let probe = 0; result.error && probe < 8; probe++) {
    await Promise.race([cluster.get(`probe:${probe}`).catch(() => {}), sleep(100)]);
  }
  console.log(JSON.stringify(result));
}
process.exit();
