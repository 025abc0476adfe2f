// Starts real nodes and Chromium, for the console's tests and pictures.
//
// TEST_NODE_BINARY names the binary `rondache`. TEST_NODE_MODULES names the folder with the packages that .ci/setup installs.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

const { TEST_NODE_BINARY, TEST_NODE_MODULES, PATH } = process.env;
assert(TEST_NODE_BINARY && TEST_NODE_MODULES, "set TEST_NODE_BINARY and TEST_NODE_MODULES");
const require = createRequire(import.meta.url);
const { chromium } = require(resolve(TEST_NODE_MODULES, "playwright-core"));
const { Redis } = require(resolve(TEST_NODE_MODULES, "ioredis"));
export const run = promisify(execFile);

export const PATIENCE_MS = 60_000;
const HOST = "127.0.0.1";
const ADMIN_OFFSET = 2000;
const PORT_OFFSETS = [0, 1000, ADMIN_OFFSET, 3000, 10_000];
/** With these main ports, no port of a node is one that the Rust tests use, or an ephemeral one. */
const FIRST_PORT = 19_001;
const PORTS = 480;

const folder = mkdtempSync(join(tmpdir(), "rondache-console-"));
const children = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
});
// Without a handler a signal would end the process without the event "exit".
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

const isFree = (port) => new Promise((resolve) => {
  const server = createServer().on("error", () => resolve(false));
  server.listen(port, HOST, () => server.close(() => resolve(true)));
});

let portsTried = 0;

async function freePort() {
  while (portsTried < PORTS) {
    // Simultaneous processes start at different ports.
    const port = FIRST_PORT + ((process.pid * 37 + portsTried++) % PORTS);
    if ((await Promise.all(PORT_OFFSETS.map((offset) => isFree(port + offset)))).every(Boolean)) return port;
  }
  throw new Error(`no free ports from ${FIRST_PORT} on`);
}

function untilListening(child) {
  const log = [];
  return new Promise((resolve, reject) => {
    createInterface(child.stderr).on("line", (line) => (line.includes("ready to accept connections") ? resolve() : log.push(line)));
    child.on("error", reject).on("close", () => reject(new Error(`the node has ended:\n${log.join("\n")}`)));
  });
}

export class Cluster {
  nodes = [];
  #options;
  #password;
  #clients = [];

  constructor({ options = [], password } = {}) {
    const secured = password ? ["--requirepass", password, "--cluster-secret", "6c0f1d9d2a7be93c41f6f1c6a0f2b85e"] : [];
    this.#options = ["--threads", "1", ...secured, ...options];
    this.#password = password;
  }

  /** Starts a node that joins the first one. */
  async add(name, ...options) {
    const port = await freePort();
    const seed = this.nodes.length > 0 ? ["--join", this.nodes[0].address] : [];
    const address = `${HOST}:${port}`;
    const own = ["--listen", address, "--node-name", name, "--dir", mkdtempSync(join(folder, "node-"))];
    const child = spawn(TEST_NODE_BINARY, [...own, ...seed, ...this.#options, ...options], { stdio: ["ignore", "ignore", "pipe"] });
    children.push(child);
    await untilListening(child);
    const node = { name, port, address, child, url: `http://${HOST}:${port + ADMIN_OFFSET}/` };
    this.nodes.push(node);
    return node;
  }

  /** Waits until all nodes are members, and no slot has to move. */
  async settle() {
    const login = this.#password ? ["--password", this.#password] : [];
    const signal = AbortSignal.timeout(PATIENCE_MS);
    for (const { address } of this.nodes) {
      const status = () => run(TEST_NODE_BINARY, ["status", "--wait", "--json", "--node", address, ...login], { signal });
      while (JSON.parse((await status()).stdout).members.length < this.nodes.length);
    }
  }

  client(node = this.nodes[0]) {
    const client = new Redis(node.port, HOST, { password: this.#password, enableAutoPipelining: true, retryStrategy: null });
    this.#clients.push(client);
    return client;
  }

  stop() {
    for (const client of this.#clients) client.disconnect();
    for (const { child } of this.nodes) child.kill("SIGKILL");
  }
}

export function startChromium() {
  const candidates = ["chromium-headless-shell", "chromium"].flatMap((name) => PATH.split(delimiter).map((dir) => join(dir, name)));
  const executablePath = candidates.find(existsSync);
  assert(executablePath, "Chromium is not on the PATH");
  const args = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"];
  return chromium.launch({ executablePath, args });
}

/** A number below `count`. Low numbers are much more frequent, as popular keys are. */
export const popular = (count, skew = 3) => Math.floor(Math.random() ** skew * count);
