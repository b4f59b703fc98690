// Checks of Node libraries. See table.py.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import KeyvRedis from "@keyv/redis";
import { createAdapter } from "@socket.io/redis-adapter";
import Bottleneck from "bottleneck";
import { RedisStore as SessionStore } from "connect-redis";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { Redis } from "ioredis";
import { Keyv } from "keyv";
import { RedisStore as LimitStore } from "rate-limit-redis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";
import { MultiSemaphore, Mutex, Semaphore } from "redis-semaphore";
import Redlock from "redlock";
import { Server } from "socket.io";

const url = `redis://127.0.0.1:${process.argv[2]}`;
const [ioredis, nodeRedis] = [new Redis(url), await createClient({ url }).connect()];
const prefix = process.argv[3];
// Some libraries emit a refusal as an event, and then return normally or throw another error.
const reported = [];
const report = (error) => void reported.push(error);
const keyv = new Keyv(new KeyvRedis(url), { namespace: prefix }).on("error", report);

async function serve(middleware, reply) {
  const app = express().use(middleware, (request, response) => response.send(reply(request)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

const basics = {
  async ioredis() {
    assert.deepEqual(await ioredis.multi().hset("user", "age", 7).hgetall("user").exec(), [[null, 1], [null, { age: "7" }]]);
    assert.deepEqual(await ioredis.pipeline().incr("a").incr("b").mget("a", "b").exec(), [[null, 1], [null, 1], [null, ["1", "1"]]]);
  },
  async "node-redis"() {
    assert.deepEqual(await nodeRedis.multi().rPush("queue", ["a", "b"]).lPop("queue").exec(), [2, "a"]);
    assert.deepEqual(await nodeRedis.multi().incr("c").incr("d").del(["c", "d"]).execAsPipeline(), [1, 1, 2]);
  },
  async "connect-redis"() {
    const store = new SessionStore({ client: nodeRedis });
    const sessions = session({ store, secret: "check", resave: false, saveUninitialized: false });
    const site = await serve(sessions, (request) => (request.session.first ??= request.path));
    const first = await fetch(`${site}/one`);
    // The body ends once the session is stored.
    await first.text();
    const second = await fetch(`${site}/two`, { headers: { cookie: first.headers.get("set-cookie") } });
    assert.deepEqual([await second.text(), await store.length()], ["/one", 1]);
    await store.set("second", { cookie: {} });
    assert.equal((await store.all()).length, 2);
    await store.clear();
    assert.deepEqual(await store.ids(), []);
  },
  async "rate-limit-redis"() {
    const store = new LimitStore({ sendCommand: (...command) => ioredis.call(...command) });
    const site = await serve(rateLimit({ store, limit: 1, windowMs: 600_000 }), () => "");
    assert.deepEqual([(await fetch(site)).status, (await fetch(site)).status], [200, 429]);
    await store.increment("ada");
    await store.decrement("ada");
    assert.equal((await store.get("ada")).totalHits, 0);
    await store.resetKey("ada");
  },
  async "rate-limiter-flexible"() {
    const limiter = new RateLimiterRedis({ storeClient: ioredis, points: 3, duration: 600 });
    assert.equal((await limiter.consume("ada", 2)).remainingPoints, 1);
    await assert.rejects(limiter.consume("ada", 2), { consumedPoints: 4 });
    await limiter.reward("ada", 3);
    assert.equal((await limiter.get("ada")).consumedPoints, 1);
    await limiter.block("bob", 600);
    await assert.rejects(limiter.consume("bob"), { remainingPoints: 0 });
    assert(await limiter.delete("bob"));
  },
  async redlock() {
    const redlock = new Redlock([ioredis], { retryCount: 0 });
    const held = await redlock.lock("report", 600_000);
    await assert.rejects(redlock.lock("report", 600_000), Redlock.LockError);
    await (await held.extend(600_000)).unlock();
    await redlock.lock("report", 600_000);
  },
  async "redis-semaphore"() {
    const [first, second] = [1, 2].map(() => new Semaphore(ioredis, "seats", 1, { acquireAttemptsLimit: 1 }));
    assert.deepEqual([await first.tryAcquire(), await second.tryAcquire()], [true, false]);
    await first.release();
    assert(await second.tryAcquire());
    for (const lock of [new Mutex(ioredis, "door"), new MultiSemaphore(ioredis, "rooms", 3, 2)]) {
      assert(await lock.tryAcquire());
      await lock.release();
    }
    await second.release();
  },
  async keyv() {
    await keyv.set("colour", { red: 1 }, 600_000);
    assert.deepEqual([await keyv.get("colour"), await keyv.delete("colour")], [{ red: 1 }, true]);
    await Promise.all([keyv.set("x", 1), keyv.set("y", 2)]);
    assert.deepEqual(await keyv.getMany(["x", "y"]), [1, 2]);
    await keyv.clear();
    assert(!(await keyv.has("x")));
  },
  async "socket.io"() {
    const subscribers = [new Redis(url), new Redis(url)];
    const [asker, peer] = subscribers.map((subscriber) => new Server({ adapter: createAdapter(ioredis, subscriber) }));
    // The adapters have subscribed once these are answered.
    await Promise.all(subscribers.map((subscriber) => subscriber.ping()));
    peer.on("double", (number, answer) => answer(2 * number));
    assert.deepEqual(await asker.serverSideEmitWithAck("double", 4), [8]);
    assert.deepEqual(await asker.fetchSockets(), []);
  },
};
// The calls that the table may have to name. They are refused unless their keys change together.
const onSeveralKeys = {
  ioredis: {
    async multi() {
      assert.deepEqual(await ioredis.multi().incr(`${prefix}:a`).incr(`${prefix}:b`).exec(), [[null, 1], [null, 1]]);
    },
  },
  "node-redis": {
    async multi() {
      assert.deepEqual(await nodeRedis.multi().incr(`${prefix}:a`).incr(`${prefix}:b`).exec(), [1, 1]);
    },
  },
  keyv: {
    async setMany() {
      await keyv.setMany([{ key: "x", value: 1 }, { key: "y", value: 2 }]);
      assert.deepEqual(await keyv.getMany(["x", "y"]), [1, 2]);
    },
    async deleteMany() {
      await Promise.all([keyv.set("x", 1), keyv.set("y", 2)]);
      await keyv.deleteMany(["x", "y"]);
      assert.deepEqual(await keyv.getMany(["x", "y"]), [undefined, undefined]);
    },
    async hasMany() {
      await keyv.set("x", 1);
      assert.deepEqual(await keyv.hasMany(["x", "y"]), [true, false]);
    },
  },
  redlock: {
    async lock() {
      const redlock = new Redlock([ioredis], { retryCount: 0 }).on("clientError", report);
      const held = await redlock.lock([`${prefix}:a`, `${prefix}:b`], 600_000);
      await assert.rejects(redlock.lock(`${prefix}:b`, 600_000), Redlock.LockError);
      await held.unlock();
      await redlock.lock(`${prefix}:b`, 600_000);
    },
  },
  Bottleneck: {
    async schedule() {
      const options = { id: prefix, maxConcurrent: 1, datastore: "ioredis", Redis, clientOptions: url };
      const limiters = [1, 2].map(() => new Bottleneck(options));
      limiters.forEach((limiter) => limiter.on("error", report));
      let running = 0;
      async function work() {
        const together = ++running;
        await setTimeout(50);
        running--;
        return together;
      }
      assert.deepEqual(await Promise.all([0, 1, 0, 1].map((at) => limiters[at].schedule(work))), [1, 1, 1, 1]);
      await Promise.all(limiters.map((limiter) => limiter.disconnect()));
    },
  },
};

function print(library, call, error) {
  const { version } = JSON.parse(readFileSync(`node_modules/${library.toLowerCase().replace("node-", "")}/package.json`));
  console.log([library, version, call, error.replace(/\s+/g, " ")].join("\t"));
}

for (const [library, check] of Object.entries(basics)) {
  await check();
  assert.deepEqual(reported, []);
  print(library, "basics", "");
}
// Bottleneck leaves some of its failed promises unhandled.
process.on("unhandledRejection", report);
for (const [library, calls] of Object.entries(onSeveralKeys)) {
  for (const [call, check] of Object.entries(calls)) {
    await ioredis.flushall();
    await check().catch(report);
    const [error] = reported.splice(0);
    if (error && !/CROSSSLOT|REFUSED|EXECABORT/.test(error.message)) {
      console.error(error);
      process.exit(1);
    }
    print(library, call, error?.message ?? "");
  }
}
process.exit();
