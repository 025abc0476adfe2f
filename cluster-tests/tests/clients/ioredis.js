// What users of ioredis do who read from replicas: PORT PORT … of the nodes' main ports.
// Prints "ready" when all is as it should be; then, for each line that it reads, reads every key again and says "ready".

const assert = require("node:assert");
const readline = require("node:readline");
const Redis = require("ioredis");

const KEYS = 1000;
const ports = process.argv.slice(1).map(Number);
const names = Array.from({ length: KEYS }, (_, number) => `key:${number}`);

async function open(port, scaleReads) {
  const cluster = new Redis.Cluster([{ host: "127.0.0.1", port }], { scaleReads });
  await new Promise((resolve, reject) => cluster.once("ready", resolve).once("error", reject));
  return cluster;
}

// A replica follows its owner within moments.
async function readUntil(cluster, name, wanted) {
  let value = null;
  for (let tries = 0; value !== wanted && tries < 10000; tries++) value = await cluster.get(name);
  assert.strictEqual(value, wanted, name);
}

async function readAll(cluster, wanted) {
  await Promise.all(names.map((name, number) => readUntil(cluster, name, wanted(number))));
}

async function main() {
  const reader = await open(ports[0] + 1000, "slave");
  const at = (role) => reader.nodes(role).map((node) => node.options.port).sort();
  assert.deepStrictEqual(at("master"), ports.map((port) => port + 1000).sort());
  assert.deepStrictEqual(at("slave"), ports.map((port) => port + 3000).sort());

  await Promise.all(names.map((name, number) => reader.set(name, `first:${number}`)));
  await readAll(reader, (number) => `first:${number}`);
  for (const port of ports.flatMap((port) => [port + 1000, port + 3000])) {
    const other = await open(port, "all");
    await readAll(other, (number) => `first:${number}`);
    other.disconnect();
  }

  // Reads and writes in one pipeline, and in one transaction.
  const mixed = await reader.pipeline().set("{t}a", "1").get("{t}a").incr("{t}a").exec();
  assert.deepStrictEqual(mixed, [[null, "OK"], [null, "1"], [null, 2]]);
  assert.deepStrictEqual(await reader.multi().get("{t}a").incr("{t}a").exec(), [[null, "2"], [null, 3]]);
  await readUntil(reader, "{t}a", "3");
  const reads = await reader.pipeline().get("{t}a").exists("{t}a").get("{t}none").exec();
  assert.deepStrictEqual(reads, [[null, "3"], [null, 1], [null, null]]);

  console.log("ready");
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    await readAll(reader, (number) => `first:${number}`);
    console.log("ready");
  }
  reader.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
