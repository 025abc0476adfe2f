// ioredis on its defaults writes to a frozen node. Each line of input starts a step, which prints one line.
const { createInterface } = require("node:readline");
const Redis = require("ioredis");

async function main() {
  const [port, ...keys] = process.argv.slice(1);
  const steps = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  const redis = new Redis(Number(port), "127.0.0.1");

  await steps.next();
  console.log(await redis.ping());

  await steps.next();
  const replies = Promise.all(keys.map((key) => redis.set(key, "old").catch((error) => error.message)));
  console.log("sent");

  await steps.next();
  const refused = (await replies).filter((reply) => reply.startsWith("TRYAGAIN"));
  console.log(`${refused.length} refused, then ${await redis.set("next", "write")}`);
}

main();
