// Checks of Node libraries. See table.py.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import KeyvRedis from "@keyv/redis";
import { createAdapter } from "@socket.io/redis-adapter";
import { RedisStore as SessionStore } from "connect-redis";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { Redis } from "ioredis";
import { Keyv } from "keyv";
import { RedisStore as LimitStore } from "rate-limit-redis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";
import { Semaphore } from "redis-semaphore";
import Redlock from "redlock";
import { Server } from "socket.io";

const url = `redis://127.0.0.1:${process.argv[2]}`;
const [ioredis, nodeRedis] = [new Redis(url), await createClient({ url }).connect()];
const keyv = new Keyv(new KeyvRedis(url)).on("error", assert.ifError);

async function serve(middleware, reply) {
  const app = express().use(middleware, (request, response) => response.send(reply(request)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

const byDefault = {
  async ioredis() {
    assert.deepEqual(await ioredis.multi().hset("user", "age", 7).hgetall("user").exec(), [[null, 1], [null, { age: "7" }]]);
  },
  async "node-redis"() {
    assert.deepEqual(await nodeRedis.multi().rPush("queue", ["a", "b"]).lPop("queue").exec(), [2, "a"]);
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
  },
  async "rate-limit-redis"() {
    const store = new LimitStore({ sendCommand: (...command) => ioredis.call(...command) });
    const site = await serve(rateLimit({ store, limit: 1, windowMs: 600_000 }), () => "");
    assert.deepEqual([(await fetch(site)).status, (await fetch(site)).status], [200, 429]);
  },
  async "rate-limiter-flexible"() {
    const limiter = new RateLimiterRedis({ storeClient: ioredis, points: 3, duration: 600 });
    assert.equal((await limiter.consume("ada", 2)).remainingPoints, 1);
    await assert.rejects(limiter.consume("ada", 2), { consumedPoints: 4 });
  },
  async redlock() {
    const redlock = new Redlock([ioredis], { retryCount: 0 });
    const held = await redlock.lock("report", 600_000);
    await assert.rejects(redlock.lock("report", 600_000), Redlock.LockError);
    await held.unlock();
    await redlock.lock("report", 600_000);
  },
  async "redis-semaphore"() {
    const [first, second] = [1, 2].map(() => new Semaphore(ioredis, "seats", 1, { acquireAttemptsLimit: 1 }));
    assert.deepEqual([await first.tryAcquire(), await second.tryAcquire()], [true, false]);
    await first.release();
    assert(await second.tryAcquire());
  },
  async keyv() {
    await keyv.set("colour", { red: 1 }, 600_000);
    assert.deepEqual([await keyv.get("colour"), await keyv.delete("colour")], [{ red: 1 }, true]);
  },
  async "socket.io"() {
    const subscribers = [new Redis(url), new Redis(url)];
    const [asker, peer] = subscribers.map((subscriber) => new Server({ adapter: createAdapter(ioredis, subscriber) }));
    // The adapters have subscribed once these are answered.
    await Promise.all(subscribers.map((subscriber) => subscriber.ping()));
    peer.on("double", (number, answer) => answer(2 * number));
    assert.deepEqual(await asker.serverSideEmitWithAck("double", 4), [8]);
  },
};
const nonAtomic = {
  async keyv() {
    await keyv.setMany([{ key: "x", value: 1 }, { key: "y", value: 2 }]);
    assert.deepEqual(await keyv.getMany(["x", "y"]), [1, 2]);
  },
};

for (const [name, check] of Object.entries(process.argv[3] === "default" ? byDefault : nonAtomic)) {
  await check();
  console.log(name, JSON.parse(readFileSync(`node_modules/${name.replace("node-", "")}/package.json`)).version);
}
process.exit();
