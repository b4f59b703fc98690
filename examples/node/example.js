// Uses Coterie from Node.js with only its proto files and stock gRPC.
// Like the CLI, it reads COTERIE_ADDR (one HOST:PORT), COTERIE_CA_FILE and COTERIE_TOKEN_FILE.

import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { checkServerIdentity } from "node:tls";
import { promisify } from "node:util";

import grpc from "@grpc/grpc-js";
import protoLoader from "@grpc/proto-loader";

const files = [
  "coterie/v1/kv.proto",
  "coterie/v1/groups.proto",
  "coterie/v1/register_groups.proto",
  "google/rpc/status.proto",
  "google/rpc/error_details.proto",
];
const definition = protoLoader.loadSync(files, {
  includeDirs: [join(import.meta.dirname, "../../proto")],
  defaults: true,
});
const { Kv, Groups, RegisterGroups } = grpc.loadPackageDefinition(definition).coterie.v1;

const { COTERIE_ADDR = "127.0.0.1:7400", COTERIE_CA_FILE, COTERIE_TOKEN_FILE } = process.env;
assert(COTERIE_CA_FILE && COTERIE_TOKEN_FILE, "set COTERIE_CA_FILE and COTERIE_TOKEN_FILE");
const metadata = new grpc.Metadata();
metadata.set("authorization", `Bearer ${readFileSync(COTERIE_TOKEN_FILE, "utf8").trim()}`);

// grpc-js sends the host as the TLS server name, where Node.js refuses an IP address.
// So this sends a placeholder, and checks the node's certificate against the real host.
const host = COTERIE_ADDR.replaceAll(/[[\]]|:\d+$/g, "");
const tls = grpc.credentials.createSsl(readFileSync(COTERIE_CA_FILE), null, null, {
  checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate),
});
const options = {
  "grpc.ssl_target_name_override": isIP(host) ? "coterie" : host,
  "grpc.max_receive_message_length": 64 << 20,
};
const connect = (Service) => new Service(COTERIE_ADDR, tls, options);
const [kv, groups, registerGroups] = [Kv, Groups, RegisterGroups].map(connect);

/**
 * Always put a Buffer in a `bytes` field. A string there is decoded as base64, without an error:
 * "cart/10" and "cart/11" become the same key, and one cart overwrites the other.
 * @param {string} text
 * @returns {Buffer}
 */
const bytes = (text) => Buffer.from(text, "utf8");

/**
 * @param {grpc.Client} client
 * @param {string} method
 * @param {object} request
 * @param {number} [timeoutMs]
 * @returns {Promise<any>}
 */
function call(client, method, request, timeoutMs = 5000) {
  return promisify(client[method]).call(client, request, metadata, { deadline: Date.now() + timeoutMs });
}

const ATTEMPT_MS = 1500;
const ATTEMPTS = 3;
/** The latest reading of the node's clock, and when it arrived. */
let reading;
const noteClock = (time) => (reading = { time, received: performance.now() });

/**
 * A time on the node's clock that has passed when `performance.now()` reaches `end`.
 * The factor 0.8 allows for clocks that run at different rates.
 * @param {number} end
 * @returns {object}
 */
function deadlineAt(end) {
  const { time, received } = reading;
  return { ...time, elapsedMs: Number(time.elapsedMs) + Math.floor(0.8 * (end - received)) };
}

/**
 * Sets or deletes a key or an item, with retries. The network can deliver an attempt long after its retry, when
 * it would undo later writes. So each attempt has a deadline, and the write returns only after the deadlines of
 * its unanswered attempts.
 * @param {grpc.Client} client
 * @param {"Set" | "Delete"} method
 * @param {object} request
 * @returns {Promise<any>}
 */
async function write(client, method, request) {
  const requestId = randomBytes(16);
  let startsUntil = 0;
  let unknown;
  for (let attempt = 1; ; attempt++) {
    let end = 0;
    try {
      if (!reading || performance.now() - reading.received > ATTEMPT_MS) {
        noteClock(await call(kv, "Clock", {}, ATTEMPT_MS));
      }
      end = performance.now() + ATTEMPT_MS;
      const response = await call(client, method, { ...request, requestId, deadline: deadlineAt(end) }, ATTEMPT_MS);
      noteClock(response.clock);
      if (startsUntil > performance.now()) await sleep(startsUntil - performance.now());
      return response;
    } catch (error) {
      const { UNAVAILABLE, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED } = grpc.status;
      const mayRetry = [UNAVAILABLE, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED].includes(error.code);
      // A later refusal does not show that an earlier attempt had no effect.
      if (attempt === ATTEMPTS || !mayRetry) throw unknown ?? error;
      if (end > 0 && errorInfo(error)?.metadata.outcome !== "known") [startsUntil, unknown] = [end, error];
      reading = undefined;
    }
  }
}

/**
 * Reads an error's details. An error from elsewhere, such as a broken connection, has none.
 * @param {grpc.ServiceError} error
 * @returns {{reason: string, metadata: Record<string, string>} | undefined}
 */
function errorInfo(error) {
  const [trailer] = error.metadata.get("grpc-status-details-bin");
  const status = trailer && definition["google.rpc.Status"].deserialize(trailer);
  const detail = status?.details.find((it) => it.type_url.endsWith("/google.rpc.ErrorInfo"));
  return detail && definition["google.rpc.ErrorInfo"].deserialize(detail.value);
}

/**
 * Yields a group's items in order. A page can be short or empty, so only the token tells the end.
 * @param {Buffer} group
 * @param {number} pageSize
 * @returns {AsyncGenerator<{sort: Buffer, value: Buffer}>}
 */
async function* items(group, pageSize) {
  let pageToken = Buffer.alloc(0);
  do {
    const page = await call(groups, "Query", { group, limit: pageSize, pageToken });
    for (const item of page.items) {
      // An item in conflict has an empty value. Read it with allSiblings, and merge.
      if (item.conflict) throw new Error(`the item ${item.sort} is in conflict`);
      yield item;
    }
    pageToken = page.pageToken;
  } while (pageToken.length > 0);
}

const carts = { "cart/10": "bread", "cart/11": "crème fraîche" };
for (const [key, value] of Object.entries(carts)) {
  await write(kv, "Set", { key: bytes(key), value: bytes(value) });
}
for (const [key, value] of Object.entries(carts)) {
  const found = await call(kv, "Get", { key: bytes(key) });
  assert.equal(found.value.toString(), value);
  console.log(`${key}: ${found.value}`);
}

// An attempt that the network has held back past its deadline changes nothing.
const held = { key: bytes("cart/10"), value: bytes("stale"), deadline: deadlineAt(performance.now() + 100) };
await sleep(100);
await assert.rejects(call(kv, "Set", held), (error) => {
  console.log(`a late attempt: ${errorInfo(error).reason}, outcome ${errorInfo(error).metadata.outcome}`);
  return true;
});

// Two writes with one context are concurrent. Get refuses to hide either, so the client merges them.
// With `sloppy`, hints count in place of replicas that are down, and the cart stays writable.
const cart = { key: bytes(`cart/${randomUUID()}`), sloppy: true };
const save = (value, context) => write(kv, "Set", { ...cart, value: bytes(value), context });
const seen = await call(kv, "Get", cart);
await save("milk", seen.context);
await save("tea", seen.context);
await assert.rejects(call(kv, "Get", cart), { code: grpc.status.FAILED_PRECONDITION });
const both = await call(kv, "Get", { ...cart, allSiblings: true });
await save(both.all.map(({ value }) => value.toString()).sort().join(" "), both.context);
const merged = await call(kv, "Get", cart);
assert.equal(merged.value.toString(), "milk tea");
console.log(`merged a conflict: ${merged.value}`);

const group = bytes(`order/${randomUUID()}`);
for (const name of ["tea", "apples", "milk", "eggs", "bread"]) {
  await write(groups, "Set", { group, sort: bytes(name), value: bytes("1") });
}
const lines = [];
for await (const { sort, value } of items(group, 2)) {
  lines.push(`${value} ${sort}`);
}
assert.deepEqual(lines, ["1 apples", "1 bread", "1 eggs", "1 milk", "1 tea"]);
console.log(`read in pages of 2: ${lines.join(", ")}`);

// A transaction takes from the stock and records the order, or does neither.
const commit = (...steps) => call(registerGroups, "Commit", { group: bytes("stock/tea"), steps });
const order = (id, count) =>
  commit(
    { item: { sort: bytes("left"), condition: { counter: { atLeast: count } }, increment: { delta: -count } } },
    { item: { sort: bytes(id), condition: { exists: false }, set: { value: bytes(`${count} pieces`) } } },
  );
await commit({ deleteRange: {} }, { item: { sort: bytes("left"), set: { value: bytes("3") } } });
for (const id of ["order/1", "order/2"]) {
  // A condition that fails is no error, so check `succeeded`.
  const { succeeded, results } = await order(id, 2);
  console.log(`${id}: ${succeeded ? "placed" : "refused"}, ${results[0].state.value} left`);
}

// Branch on an error's reason, not on its text. The outcome "known" means that nothing was written.
try {
  await commit({ item: { sort: bytes("order/1"), increment: { delta: 1 } } });
} catch (error) {
  const info = errorInfo(error);
  if (info?.reason !== "NOT_AN_INTEGER") throw error;
  console.log(`incrementing an order: ${info.reason}, outcome ${info.metadata.outcome}`);
}

for (const client of [kv, groups, registerGroups]) client.close();
