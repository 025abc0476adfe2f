// Follows docs/shield/recipe.js. Prints the loads and the distinct results of a hundred callers, for each event.
const { equal } = require("node:assert/strict");
const client = new (require("ioredis"))(Number(process.env.PORT));

async function rush(key, value) {
  let loads = 0;
  const load = async () => {
    loads += 1;
    await new Promise((resolve) => setTimeout(resolve, 100));
    if (value === "down") throw new Error("the origin is down");
    return value;
  };
  const results = await Promise.all(Array.from({ length: 100 }, () => remember(client, key, 300, load)));
  console.log(`${loads}`, ...new Set(results.map((result) => result ?? "none")));
}

// Leaves a load unfinished, as a process that dies. Its lease must end long before LEASE.
async function dieWhileLoading(key) {
  const dying = client.duplicate();
  await new Promise((hasBegun) => remember(dying, key, 300, () => new Promise(hasBegun)));
  dying.disconnect();
}

// A load that is under way serves neither another database, nor a call that comes after a DEL.
async function checkLoadIsNotJoined(key) {
  await new Promise((hasBegun) => remember(client, key, 300, () => new Promise(hasBegun)));

  const other = client.duplicate({ db: 1 });
  equal(await remember(other, key, 300, async () => "other"), "other");
  other.disconnect();

  await client.del(key);
  equal(await remember(client, key, 300, async () => "new"), "new");
}

(async () => {
  await checkLoadIsNotJoined("unruled");
  await dieWhileLoading("page:1");
  await rush("page:1", "a");
  await client.pexpire("page:1", 1);
  while ((await client.pexpiretime("page:1")) > Date.now());
  await rush("page:1", "down");
  await rush("page:2", null);
  client.disconnect();
})();
