// cache-manager's wrap, with Keyv on node-redis. See mod.rs.
const { createCache } = require("cache-manager");
const { createKeyv } = require("@keyv/redis");

const cache = createCache({ stores: [createKeyv(`redis://127.0.0.1:${process.env.PORT}`)] });
const lines = require("node:readline").createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function load() {
  console.log("loading");
  return (await lines.next()).value;
}

async function main() {
  for await (const line of lines) {
    if (line === "forget") {
      await cache.del("page:7");
      console.log("forgotten");
    } else {
      console.log(await cache.wrap("page:7", load, 1_000_000));
    }
  }
  process.exit();
}

main();
