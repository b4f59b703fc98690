// An application that uses ioredis. failover.py describes its arguments and its output.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";

const [LIMIT, LEASE_MS, PAUSE_MS] = [5, 1000, 20];

const redis = new Redis({
  name: "mymaster",
  sentinels: process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  // Without these, ioredis waits for a frozen node forever.
  socketTimeout: 1000,
  sentinelCommandTimeout: 1000,
});
redis.on("error", (error) => report("error", now(), { error: String(error) }));
redis.defineCommand("release", {
  numberOfKeys: 1,
  lua: `if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end`,
});
redis.defineCommand("hit", {
  numberOfKeys: 1,
  lua: `local count = redis.call("incr", KEYS[1])
        if count == 1 then redis.call("expire", KEYS[1], ARGV[1]) end
        return count`,
});

const now = () => Number(process.hrtime.bigint()) / 1e9;
const acquire = async (key, token, leaseMs) => (await redis.set(key, token, "NX", "PX", leaseMs)) === "OK";
const sessions = [];
let [number, stopped] = [0, false];

async function session() {
  const key = `session:ioredis:${number++}`;
  await redis.set(key, key, "EX", 600);
  sessions.push(key);
  return { found: (await redis.get(key)) === key && (await redis.get(sessions[0])) === sessions[0] };
}

async function lock() {
  const [token, asked] = [randomUUID(), now()];
  if (await acquire("lock", token, LEASE_MS)) {
    const acquired = now();
    await sleep(PAUSE_MS);
    report("hold", acquired, { until: Math.min(now(), asked + LEASE_MS / 1000) });
    await redis.release("lock", token);
  }
  return { stolen: await acquire("leader:redis-py", token, 600_000) };
}

async function limiter() {
  const key = `rate:${Math.floor(now())}`;
  const count = await redis.hit(key, 600);
  return { key, count, admitted: count <= LIMIT };
}

function report(kind, began, fields) {
  console.log(JSON.stringify({ kind, began, ended: now(), port: redis.stream?.remotePort ?? null, ...fields }));
}

async function repeat(step) {
  while (!stopped) {
    const began = now();
    try {
      report(step.name, began, await step());
    } catch (error) {
      report("error", began, { error: String(error) });
    }
    await sleep(PAUSE_MS);
  }
}

const input = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const leader = randomUUID();
assert(await acquire("leader:ioredis", leader, 600_000));
report("leader", now());
await input.next();

input.next().then(() => (stopped = true));
await Promise.all([session, lock, limiter].map(repeat));
report("stopped", now());
await input.next();

assert.equal(await redis.release("leader:ioredis", leader), 1);
const values = await redis.mget(sessions);
const lost = sessions.filter((key, at) => values[at] !== key);
report("end", now(), { sessions: sessions.length, lost, ttl: await redis.ttl(sessions[0]) });
redis.disconnect();
