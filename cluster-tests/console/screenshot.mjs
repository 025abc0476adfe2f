// Makes docs/console*.png from real nodes under the traffic of a small shop. It takes six minutes.
//
//     . .ci/setup && cargo build --release && TEST_NODE_BINARY=target/release/rondache node cluster-tests/console/screenshot.mjs
//
// The pictures use the font Inter (Debian's fonts-inter) if it is installed.

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { Cluster, PATIENCE_MS, popular, startChromium } from "./cluster.mjs";

/** Together they fill the shortest time axis of the charts. */
const SMALL_MS = 170_000;
const LARGE_MS = 120_000;
const CONNECTIONS = 60;

/** `share` is the family's part of the reads, and `load_ms` the time that the origin takes. */
const FAMILIES = [
  { share: 0.42, key: () => `product:${popular(30_000, 6)}`, bytes: 5000, ttl_s: 3600, load_ms: 2 },
  { share: 0.25, key: () => `user:${popular(12_000, 5)}:profile`, bytes: 1500, load_ms: 1 },
  { share: 0.15, key: () => `session:${popular(3000)}`, bytes: 400, ttl_s: 1800, load_ms: 1 },
  { share: 0.16, key: () => `page:${popular(8)}`, bytes: 20_000, ttl_s: 1, load_ms: 150 },
  { share: 0.02, key: () => `search:${popular(4000)}`, bytes: 3000, ttl_s: 60, load_ms: 5 },
];

function pickFamily() {
  let rest = Math.random();
  return FAMILIES.find(({ share }) => (rest -= share) < 0) ?? FAMILIES[0];
}

async function read(client) {
  const { key, bytes, ttl_s, load_ms } = pickFamily();
  const name = key();
  if (await client.getBuffer(name)) return;
  await sleep(load_ms);
  await client.set(name, randomBytes(bytes), ...(ttl_s ? ["EX", ttl_s] : []));
}

async function save(page, name) {
  await page.screenshot({ path: fileURLToPath(new URL(`../../docs/${name}`, import.meta.url)), fullPage: true });
}

/** A deployment stores all prices within four seconds, and clients read 7,000 a second. */
async function saveForecast(browser) {
  const cluster = new Cluster();
  const { url } = await cluster.add("cache-1");
  const client = cluster.client();
  for (let first = 0; first < 100_000; first += 1000) {
    await Promise.all([sleep(40), ...Array.from({ length: 1000 }, (_, at) => client.set(`price:${first + at}`, "9.90", "EX", 150))]);
  }
  for (let round = 0; round < 400; round++) {
    await Promise.all([sleep(100), client.mget(Array.from({ length: 700 }, () => `price:${popular(100_000, 1)}`))]);
  }
  const page = await browser.newPage({ viewport: { width: 1100, height: 900 } });
  await page.goto(url);
  await page.locator("#coming").screenshot({ path: fileURLToPath(new URL("../../docs/console-forecast.png", import.meta.url)) });
  cluster.stop();
}

const browser = await startChromium();
await saveForecast(browser);

const cluster = new Cluster({ options: ["--cluster-name", "shop"] });
for (const [at, zone] of ["a", "b", "c"].entries()) await cluster.add(`cache-${at + 1}`, "--zone", `zone-${zone}`, "--maxmemory", "64mb");
await cluster.settle();
await cluster.client().call("SHIELD", "SET", "page:", "WAIT", "500ms");

let isDone = false;
const visitors = Array.from({ length: CONNECTIONS }, async (_, at) => {
  const client = cluster.client(cluster.nodes[at % 3]);
  while (!isDone) await Promise.all([read(client), sleep(11 + 2 * Math.sin(Date.now() / 30_000))]);
});
await sleep(SMALL_MS);

const page = await browser.newPage({ viewport: { width: 1280, height: 600 } });
await page.goto(`${cluster.nodes[0].url}#size`);
await page.locator("#curve svg").waitFor();
await save(page, "console-size.png");

// The operator follows the advice.
for (const node of cluster.nodes) await cluster.client(node).config("SET", "maxmemory", "256mb");
await sleep(LARGE_MS);

// At full speed the slots would have moved between two polls.
await cluster.client().config("SET", "rebalance-bandwidth", "2mb");
await cluster.add("cache-4", "--zone", "zone-c", "--maxmemory", "256mb");
await page.goto(`${cluster.nodes[0].url}#overview`);
await page.locator("#members tr", { hasText: "cache-4" }).getByText(/^[12],\d+ →/).waitFor({ timeout: PATIENCE_MS });
await save(page, "console.png");

isDone = true;
await Promise.all(visitors);
await browser.close();
cluster.stop();
