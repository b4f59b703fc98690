// A real cluster on loopback, started with `coterie local`.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

const COTERIE = process.env.COTERIE ?? "target/debug/coterie";

/** Starts a cluster that ends with the test `t`. */
export async function startCluster(t, { nodes = 3, secure = false, settings = {} } = {}) {
  const dir = mkdtempSync(join(tmpdir(), "coterie-console-"));
  const port = await freePorts(10 * (nodes + 1));
  const children = [];
  const start = (args, stdout = "ignore") => {
    const child = spawn(COTERIE, args, { stdio: ["ignore", stdout, "ignore"], env: { ...process.env, ...settings } });
    children.push([child, once(child, "exit")]);
    return child;
  };
  t.after(async () => {
    children.forEach(([child]) => child.kill());
    await Promise.all(children.map(([, exited]) => exited));
    rmSync(dir, { recursive: true });
  });

  const local = start(["local", "--nodes", `${nodes}`, "--port", `${port}`, "--data", dir, ...(secure ? ["--secure"] : [])], "pipe");
  let printed = "";
  for await (const line of createInterface({ input: local.stdout })) {
    printed += `${line}\n`;
    if (line.startsWith("ready")) break;
  }
  if (!printed.includes("\nready")) throw new Error(`the cluster did not start:\n${printed}`);
  const pids = [...printed.matchAll(/process (\d+)/g)].map((match) => Number(match[1]));
  const exported = Object.fromEntries([...printed.matchAll(/export (\w+)=(\S+)/g)].map((match) => match.slice(1)));
  const env = { ...process.env, ...exported, COTERIE_ADDR: `127.0.0.1:${port}` };
  const config = (node) => join(dir, `node-${node}.toml`);
  const run = async (args, input) => {
    const running = promisify(execFile)(COTERIE, args, { env });
    // Without input, nothing may be written: even an empty write fails if the command has already exited.
    running.child.stdin.end(input);
    return (await running).stdout;
  };
  const serve = (node) => (pids[node] = start(["serve", "--config", config(node)]).pid);

  return {
    url: printed.match(/^console: (.*)$/m)[1],
    dir,
    pids,
    run,
    serve,
    signal: (node, signal) => process.kill(pids[node], signal),
    write: (prefix, count, value = "v") =>
      run(["import", "-", "--format", "ndjson"], Array.from({ length: count }, (_, at) => `{"key":"${prefix}${at}","value":"${value}"}\n`).join("")),
    /** Starts one more node, configured like node 1. */
    startSpare() {
      const moved = (_, name, old) => `${name} = "127.0.0.1:${Number(old) + 10 * (nodes - 1)}"`;
      const text = readFileSync(config(1), "utf8").replaceAll("node-1", `node-${nodes}`);
      writeFileSync(config(nodes), text.replace(/(client|internal|admin) = "127.0.0.1:(\d+)"/g, moved));
      serve(nodes);
    },
    async addToken(user, role) {
      await run(["security", "add-token", user, "--role", role, "--dir", join(dir, "security")]);
      return readFileSync(join(dir, "security", "clients", `${user}.token`), "utf8").trim();
    },
  };
}

/** The first of `count` consecutive free ports, below the range of outgoing connections. */
async function freePorts(count) {
  const isFree = (port) =>
    new Promise((resolve) => {
      const server = createServer().once("error", () => resolve(false));
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
  for (;;) {
    const first = 12_000 + 100 * Math.floor(Math.random() * 80);
    if ((await Promise.all(Array.from({ length: count }, (_, at) => isFree(first + at)))).every(Boolean)) return first;
  }
}
