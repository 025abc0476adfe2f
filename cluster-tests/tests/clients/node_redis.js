// What users of node-redis do who read from replicas: PORT PORT … of the nodes' main ports.
// Prints "ready" when all is as it should be; then, for each line that it reads, reads every key again and says "ready".

const assert = require("node:assert");
const readline = require("node:readline");
const { createCluster, DisconnectsClientError } = require("redis");

const KEYS = 1000;
const ports = process.argv.slice(1).map(Number);
const names = Array.from({ length: KEYS }, (_, number) => `key:${number}`);

async function open(port) {
  const cluster = createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }], useReplicas: true });
  // Connections to a node that dies: the client fixes them itself.
  cluster.on("error", () => {});
  return cluster.connect();
}

// When the client learns that a node is gone, it rejects what waits for that node's connection.
async function read(cluster, name) {
  return cluster.get(name).catch((error) => {
    if (error instanceof DisconnectsClientError) return null;
    throw error;
  });
}

// A replica follows its owner within moments.
async function readUntil(cluster, name, wanted) {
  let value = null;
  for (let tries = 0; value !== wanted && tries < 10000; tries++) value = await read(cluster, name);
  assert.strictEqual(value, wanted, name);
}

// Twice: the client reads a slot from its owner and its replicas in turn.
async function readAll(cluster) {
  for (let pass = 0; pass < 2; pass++) {
    await Promise.all(names.map((name, number) => readUntil(cluster, name, `first:${number}`)));
  }
}

async function main() {
  const reader = await open(ports[0] + 1000);
  const at = (nodes) => nodes.map((node) => node.port).sort();
  assert.deepStrictEqual(at(reader.masters), ports.map((port) => port + 1000).sort());
  assert.deepStrictEqual(at(reader.replicas), ports.map((port) => port + 3000).sort());

  await Promise.all(names.map((name, number) => reader.set(name, `first:${number}`)));
  await readAll(reader);
  for (const port of ports.flatMap((port) => [port + 1000, port + 3000])) {
    const other = await open(port);
    await readAll(other);
    await other.close();
  }
  assert.deepStrictEqual(await reader.multi().set("{t}a", "1").get("{t}a").exec(), ["OK", "1"]);
  await readUntil(reader, "{t}a", "1");

  console.log("ready");
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    await readAll(reader);
    console.log("ready");
  }
  await reader.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
