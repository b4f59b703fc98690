// The console on real clusters.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { VIEWS, openPage } from "./browser.js";
import { startCluster } from "./cluster.js";

const HEALTHY = "OK 0 under-replicated and 0 unavailable partitions; all 3 nodes are healthy";
const IN_SYNC = "Yes no replica is known to lack a write";
const MARKUP = `<img src=x onerror="alert(1)"></code><script>alert(2)</script> &amp; #?+é`;

test("a node goes down, and its hints rise and drain", async (t) => {
  const { page, sees, go, explain, tour, screenshot, finish } = await openPage(t);
  const cluster = await startCluster(t);
  await page.goto(new URL("/", cluster.url).href);
  await page.getByRole("link", { name: "/ui" }).click();
  await sees(".verdict", HEALTHY);
  await sees(".verdict", "Yes one more node can fail");
  await sees(".card:has(.chart)", /^Write requests\/s0p50/);
  await cluster.run(["set", "cart", "secret-value"]);
  await sees(".card:has(.chart)", /^Write requests\/s0\.\d+p50\s[\d.,]+\sm?s/);
  assert.match(await explain("cart"), /all 3 replicas agree/);
  await tour("healthy");
  await go("Repair");
  await sees(".verdict", IN_SYNC);
  assert.equal(await page.getByText("What to do").count(), 0, "advice about healing is no repair");

  cluster.signal(2, "SIGKILL");
  await go("Overview");
  await sees(".verdict", "DEGRADED 4,096 under-replicated and 0 unavailable partitions; down: node-2");
  await sees(".verdict", "No if another node fails");
  await go("Gossip");
  await page.getByRole("cell", { name: "node-1 sees node-2: down" }).waitFor();
  await sees("tr", /node-2✕ went downnode-0, node-1/);

  await go("Repair");
  await sees(".verdict", /No 4,096 of 4,096 partitions have a replica that is unreachable.* still succeed/);
  await sees("p", "node-2: down or unreachable");
  await sees("li", "start node-2 on its data directory");
  await cluster.write("first/", 300);
  await sees(".figure", /^300$/);
  await cluster.write("second/", 199);
  await cluster.run(["set", "cart", "another-secret-value"]);
  await sees(".figure", /^500$/);
  await sees("tr", /^node-\dnode-2 ✕ down.*rising/);
  await go("Overview");
  await sees(".card:has(.chart)", /^Hints500.*5000\d+ s agonow$/);
  for (const holder of ["node-0", "node-1"]) await sees("tr", `${holder}✓ healthy`);
  const explained = await explain("cart");
  assert.match(explained, /node-2 did not respond/);
  assert.match(explained, /hint for node-2/);
  const document = await (await fetch(`${cluster.url}/api/key?key_b64=${btoa("cart")}`)).text();
  assert.match(document, /"value_bytes":20/);
  assert.doesNotMatch(document, /secret|hash|request_id/);
  await tour("degraded");

  await go("Repair");
  cluster.serve(2);
  await sees("p", "No node that answered holds a hint");
  await sees(".verdict", IN_SYNC);
  await go("Gossip");
  await sees("tr", /node-2✓ came back/);
  await sees("li", "Every node sees every other node as alive");

  await go("Overview");
  const setHidden = (value) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  await setHidden(true);
  await page.locator("#view.stale").waitFor();
  assert.equal(await page.title(), "Stale · local");
  await setHidden(false);
  await page.locator("#view:not(.stale)").waitFor();

  for (const [stop, resume] of [
    ["SIGSTOP", () => cluster.signal(0, "SIGCONT")],
    ["SIGKILL", () => cluster.serve(0)],
  ]) {
    cluster.signal(0, stop);
    await sees("#notice", /stale This is the state at .* Reconnecting/).finally(async () => {
      await screenshot("stale");
      resume();
    });
    await page.locator("#view:not(.stale)").waitFor();
    await sees(".verdict", HEALTHY);
  }
  finish();
});

test("the ring shows which partitions survive the loss of one and of three of five nodes", async (t) => {
  const { page, sees, go, screenshot, finish } = await openPage(t);
  const cluster = await startCluster(t, { nodes: 5 });
  await page.goto(cluster.url);
  /** Waits for a verdict, and checks that the ring and its legend agree with it. */
  const expect = async (name, verdict, down) => {
    await go("Overview");
    await sees(".verdict", verdict);
    for (const node of down) await sees("tr", new RegExp(`^${node} ✕ down127\\.0\\.0\\.1:\\d+(at least )?\\d+ s$`));
    await screenshot(`${name}-overview`);
    await go("Ring");
    await sees(".ring", `${5 - down.length} of 5 nodes up`);
    const [, under, unavailable] = (await page.innerText(".verdict")).match(/([\d,]+) under-replicated and ([\d,]+) unavailable/);
    const titles = await page.locator(".ring .segment title").allTextContents();
    for (const [state, partitions] of Object.entries({ "under-replicated": under, unavailable })) {
      await sees(".states strong", new RegExp(`^${partitions} ${state}$`));
      const drawn = titles.filter((title) => title.endsWith(state)).reduce((total, title) => total + parseInt(title.replace(",", "")), 0);
      assert.equal(drawn.toLocaleString("en"), partitions);
    }
    assert.deepEqual(await page.locator(".ring .node.bad title").allTextContents(), down.map((node) => `${node} is down`));
    await screenshot(`${name}-ring`);
  };
  await expect("none-down", "OK 0 under-replicated and 0 unavailable", []);
  cluster.signal(3, "SIGKILL");
  await expect("one-down", /DEGRADED [1-9][\d,]+ under-replicated and 0 unavailable/, ["node-3"]);
  await sees("li", /wait until healing has \w+ node-3/);
  await sees("li code", "coterie remove node-3 --force");
  [2, 4].forEach((node) => cluster.signal(node, "SIGKILL"));
  await expect("three-down", /UNAVAILABLE .* down: node-2, node-3, node-4/, ["node-2", "node-3", "node-4"]);
  await sees("li", "start node-2, node-3, node-4 on their data directories");
  assert.equal(await page.getByText("coterie remove").count(), 0, "no removal passes without a majority");
  await go("Repair");
  await sees(".verdict", /No .* Requests can fail for [1-9][\d,]* of them/);
  finish();
});

test("the Key view labels siblings and names the one that a Get returns", async (t) => {
  const { page, explain, screenshot, finish } = await openPage(t);
  const cluster = await startCluster(t, { nodes: 1 });
  await page.goto(cluster.url);
  await cluster.run(["set", "cart", "first"]);
  assert.match(await explain("cart"), /one value, and a Get returns it/);
  const { context } = JSON.parse(await cluster.run(["get", "cart", "-o", "json"]));
  const update = (/** @type {string} */ value) => cluster.run(["set", "cart", value, "--causal-context", context]);
  for (const value of ["abc", "abc"]) await update(value);
  assert.match(await explain("cart"), /2 siblings.* A Get returns sibling 2[^]*sibling 1 of 2.*3 B/);
  assert.match(await page.innerText("tr:has-text('Get returns this')"), /sibling 2 of 2.*3 B/);
  assert.equal((await cluster.run(["get", "cart"])).trim(), "abc");
  await update("abcdefg");
  assert.match(await explain("cart"), /in conflict.* A Get fails[^]*sibling 3 of 3.*7 B/);
  assert.equal(await page.getByText("Get returns this").count(), 0);
  await screenshot("siblings");
  await cluster.run(["delete", "cart"]);
  assert.match(await explain("cart"), /A Get finds no value/);
  finish();
});

test("register writes count in the rates, and the Key view looks a register up", async (t) => {
  const { page, sees, explain, screenshot, finish } = await openPage(t);
  const cluster = await startCluster(t, { nodes: 1 });
  await page.goto(cluster.url);
  await sees(".tiles > *", /Write requests\/s\s*0/);
  const lines = Array.from({ length: 50 }, (_, at) => JSON.stringify({ register: at ? `lock/${at}` : "", value: "owner" }));
  await cluster.run(["import", "-"], lines.join("\n"));
  await sees(".tiles > *", /Write requests\/s\s*[1-9]/);
  const { version } = JSON.parse(await cluster.run(["explain", "--register", "lock/1", "-o", "json"])).replicas[0].stored;
  assert.match(await explain("lock/1", "text", "registers"), new RegExp(`has version ${version}[^]*current[^]*value\\s+${version}\\s+5 B`));
  await screenshot("register");
  assert.match(await explain("", "text", "registers"), /has version/);
  assert.match(await explain("k".repeat(4096), "text", "registers"), /limited to 4095 bytes/);
  assert.match(await explain("lock/1"), /no record of the key/);
  finish();
});

test("the Key view finds an item by its group and sort key, and shows both as text", async (t) => {
  const { page, explain, screenshot, finish } = await openPage(t);
  const cluster = await startCluster(t, { nodes: 1 });
  await page.goto(cluster.url);
  const sort = `${MARKUP}\0\u001b\u202e`;
  await cluster.run(["import", "-"], JSON.stringify({ group: "cart/7", sort, value: "v" }));
  const { key_b64 } = JSON.parse(await cluster.run(["query", "cart/7", "-o", "json"]));
  const base64 = (text) => Buffer.from(text).toString("base64");
  for (const lookup of [[key_b64, "base64"], [base64("cart/7"), "base64", "groups", base64(sort)]]) {
    assert.match(await explain(...lookup), /the only replica agrees/);
    assert.equal(await page.textContent("#explained"), `item \`${MARKUP}\\0\\u{1b}\\u{202e}\` of group \`cart/7\``);
    assert.equal(await page.locator("main :is(img, script)").count(), 0);
  }
  await cluster.run(["set", "cart/7", "--sort", "", "v"]);
  assert.match(await explain("cart/7", "text", "groups", ""), /the only replica agrees/);
  assert.match(await explain("cart/7", "text", "groups", "milk"), /item `milk` of group `cart\/7`[^]*no record of the key/);
  assert.equal(await page.getByLabel("Group", { exact: true }).inputValue(), "cart/7");
  await screenshot("item");
  assert.match(await explain("cart/7", "text", "groups", "s".repeat(214)), /at most 219 bytes/);
  assert.match(await explain(base64("g"), "base64", "groups", base64("\0".repeat(110))), /limited to 219 bytes together, but these have 221/);
  assert.match(await explain("cart/7"), /no record of the key/);
  assert.ok(await page.isHidden("#sort-text"));
  finish();
});

test("keys stay text, and the keyboard reaches everything", async (t) => {
  const { page, sees, explain, finish } = await openPage(t);
  const cluster = await startCluster(t, { nodes: 1 });
  await cluster.run(["set", MARKUP, "v"]);
  await page.goto(cluster.url);
  for (const view of VIEWS) {
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await sees("#title", view);
    await page.getByRole("link", { name: view }).focus();
  }
  await page.keyboard.press("Tab");
  await page.keyboard.press("Tab");
  await page.keyboard.type(MARKUP);
  await page.keyboard.press("Enter");
  await sees(".verdict", "the only replica agrees");
  assert.equal(await page.textContent("#explained"), MARKUP);
  assert.equal(await page.locator("main :is(img, script)").count(), 0);
  await assert.rejects(page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);

  const other = await openPage(t);
  await other.page.goto(`${cluster.url}/`);
  assert.match(await other.explain("a\u202eb"), /a\\u\{202e\}b[^]*no record of the key/);
  assert.match(await other.explain(Buffer.from(MARKUP).toString("base64"), "base64"), /the only replica agrees/);
  assert.match(await other.explain("!", "base64"), /not valid base64/);
  assert.match(await other.explain("é".repeat(2049)), /at most 4096 bytes/);
  assert.match(await other.explain("é".repeat(2048)), /no record of the key/);
  other.finish();
  assert.match(await explain("missing"), /no record of the key/);
  assert.throws(finish, /TrustedHTML/, "a violation of the policy fails a test");
});

test("the Top view shows busy, large and slow keys as text, and names a missing node", async (t) => {
  const { page, sees, screenshot, finish } = await openPage(t);
  const cluster = await startCluster(t);
  const [controls, binary] = ["a\0\u001b[2J\n\u202eb", Buffer.from([0x3c, 0xff, 0xfe]).toString("base64")];
  const names = [{ key: MARKUP.slice(0, 60) }, { register: controls }, { key_b64: binary }, { group: "<b>cart", sort: "s" }, { key: "k".repeat(4096) }];
  const lines = names.map((name) => `${JSON.stringify({ ...name, value: "v".repeat(5000) })}\n`).join("");
  const shown = [MARKUP.slice(0, 60), "a\\u{0}\\u{1b}[2J\\u{a}\\u{202e}b", binary, "<b>cart", `${"k".repeat(30)}…${"k".repeat(30)}`].sort();
  const listed = async (title) => (await page.getByRole("region", { name: title }).locator("code").allTextContents()).sort();
  await page.goto(`${cluster.url}#top`);
  await sees(".card", "No key stands out");
  for (const deadline = Date.now() + 60_000; (await listed("Busiest")).length < names.length; ) {
    assert.ok(Date.now() < deadline, await page.innerText("main"));
    await cluster.run(["import", "-"], lines);
  }
  assert.deepEqual(await listed("Busiest"), shown);
  assert.deepEqual(await listed("Largest"), shown);
  await sees("tr", /base64key4\.9 KiB–node-\d, node-\d, node-\d/);

  cluster.signal(2, "SIGSTOP");
  try {
    await assert.rejects(cluster.run(["get", "<i>\u202eslow", "--consistency", "all", "--timeout", "1s"]));
    await sees("tr", /^<i>\\u\{202e\}slowkeyget.*timeoutnode-\dnode-2/);
    await sees("p", "partial the figures leave out node-2");
    await screenshot("top");
  } finally {
    cluster.signal(2, "SIGCONT");
  }
  assert.equal(await page.locator("main :is(img, script, b, i)").count(), 0);
  assert.doesNotMatch(await page.textContent("#view"), /[\p{Cc}\p{Cf}]/u);
  await page.setViewportSize({ width: 360, height: 640 });
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  finish();
});

test("a join and a rebuild show their progress", async (t) => {
  const { page, sees, screenshot, finish } = await openPage(t);
  // Ten megabytes at this rate outlast several of the console's refreshes.
  const cluster = await startCluster(t, { settings: { COTERIE__ANTI_ENTROPY__BYTES_PER_SECOND: "1MiB" } });
  await cluster.write("key/", 5000, "v".repeat(2000));
  await page.goto(`${cluster.url}#ring`);
  await sees("tr", /^node-0 +33\.3%4,096/);

  cluster.signal(2, "SIGKILL");
  // The process holds its ports until it has exited.
  await setTimeout(2000);
  rmSync(join(cluster.dir, "node-2"), { recursive: true, maxRetries: 5 });
  cluster.serve(2);
  await sees(".card", /^Rebuild of node-2.* of 4,096 partitions done/);
  await screenshot("rebuild");
  await cluster.run(["status", "--exit-when-healthy", "--timeout", "120s"]);

  cluster.startSpare();
  await sees(".card", /^Ring change from version 1 to 2.* of 9,216 transfers done/);
  await sees("tr", /^node-3 ↻ joining.*0 → 3,072/);
  await screenshot("join");
  await sees(".card", /^PlacementVersion 2 .* No ring change/);
  await sees("tr", /^node-3 +25\.0%3,072/);
  finish();
});

test("a secured cluster asks for a token and obeys its roles", async (t) => {
  const { page, sees, go, explain, screenshot, finish } = await openPage(t, { ignoreHTTPSErrors: true });
  const cluster = await startCluster(t, { nodes: 1, secure: true });
  const [monitor, reader] = [await cluster.addToken("ops", "monitor"), await cluster.addToken("app", "read:app/")];
  await cluster.run(["set", "app/key", "v"]);
  // The node reloads its access file within seconds.
  const mayRead = () => cluster.run(["get", "app/key", "--token-file", join(cluster.dir, "security/clients/app.token")]).catch(() => false);
  for (const deadline = Date.now() + 60_000; !(await mayRead()); await setTimeout(200)) assert.ok(Date.now() < deadline);
  const signIn = async (token) => {
    await page.fill("#token", token);
    await page.keyboard.press("Enter");
  };
  await page.goto(cluster.url);
  await sees("#sign-in", "This cluster requires a token");
  await screenshot("sign-in");
  await signIn("wrong");
  await sees("#sign-in", "denied");

  await signIn(monitor);
  await sees(".verdict", "the only node is healthy");
  await page.reload();
  await sees(".verdict", "the only node is healthy");
  assert.match(await explain("app/key"), /user ops needs a read role/);
  await cluster.run(["set", "app/large", "v".repeat(2048)]);
  await go("Top");
  await sees("tr", /hidden: no read role.*2 KiB/);
  assert.doesNotMatch(await page.innerHTML("#view"), /app\//);
  await page.getByRole("button", { name: "Sign out" }).click();
  await sees("#sign-in", "This cluster requires a token");
  assert.doesNotMatch(await page.innerText("body"), /node-0/);

  await signIn(reader);
  assert.match(await explain("app/key"), /the only replica agrees/);
  assert.match(await explain("other"), /may only read keys that start with 'app\/'/);
  await go("Overview");
  await sees("#sign-in", "user app needs the monitor role");
  finish();
});
