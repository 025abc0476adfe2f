// An application that knows nothing of the shield, with ioredis and node-postgres. application.rs describes its input
// and its output.
const Redis = require("ioredis");
const { Pool } = require("pg");
const { setTimeout: sleep } = require("node:timers/promises");

const plan = JSON.parse(process.argv[1]);
const pool = new Pool({ max: plan.origin_connections, idleTimeoutMillis: 0 });
const blank = () => ({ hits: 0, held: 0, loads: 0, errors: 0, writes: 0, queue: 0 });
let counts = blank();
let queue = 0;
let writers = plan.writers;
let isWriting = true;

async function read(cache, id) {
  const began = performance.now();
  if ((await cache.get(`page:${id}`)) !== null) {
    counts.hits++;
    counts.held += performance.now() - began > plan.held_ms;
    return;
  }
  counts.loads++;
  counts.queue = Math.max(counts.queue, ++queue);
  const { rows } = await pool.query(plan.select, [id]).finally(() => queue--);
  await cache.set(`page:${id}`, rows[0].version, "EX", plan.ttl_s);
}

async function write(cache, id) {
  const { rows } = await pool.query(plan.update, [id]);
  await (Math.random() < 0.3 ? cache.set(`page:${id}`, rows[0].version, "EX", plan.ttl_s) : cache.del(`page:${id}`));
  counts.writes++;
}

async function repeat(intervalMs, goesOn, request) {
  let next = performance.now() + Math.random() * intervalMs;
  while (goesOn()) {
    await sleep(Math.max(0, next - performance.now()));
    await request().catch(() => counts.errors++);
    next = Math.max(next + intervalMs, performance.now());
  }
}

async function connect(number) {
  const options = { lazyConnect: true, enableOfflineQueue: false, retryStrategy: () => 100 };
  const cache = new Redis(plan.ports[number % plan.ports.length], "127.0.0.1", options);
  // The requests fail too, and are counted.
  cache.on("error", () => {});
  await cache.connect();
  return cache;
}

async function main() {
  const times = (length, make) => Promise.all(Array.from({ length }, (_, number) => make(number)));
  const below = (count) => Math.floor(Math.random() * count);
  await times(plan.origin_connections, () => pool.query(plan.select, [0]));
  const [reading, writing] = [await times(plan.connections, connect), await times(plan.writers, connect)];
  times(plan.readers, (number) =>
    repeat(plan.read_interval_ms, () => true, () => read(reading[number % reading.length], below(plan.keys))));
  times(plan.writers, async (number) => {
    const ownRow = () => below(plan.keys / plan.writers) * plan.writers + number;
    for (;;) {
      await repeat(plan.write_interval_ms, () => isWriting, () => write(writing[number], ownRow()));
      writers--;
      while (!isWriting) await sleep(10);
      writers++;
    }
  });
  for await (const line of require("node:readline").createInterface({ input: process.stdin })) {
    isWriting = line === "write";
    console.log(JSON.stringify({ ...counts, writers }));
    counts = { ...blank(), queue };
  }
  process.exit();
}

main();
