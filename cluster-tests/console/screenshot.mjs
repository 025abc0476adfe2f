// Makes docs/console.png and docs/console-size.png from real nodes under the traffic of a small shop. It takes five minutes.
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

const cluster = new Cluster({ options: ["--cluster-name", "shop"] });
for (const [at, zone] of ["a", "b", "c"].entries()) await cluster.add(`cache-${at + 1}`, "--zone", `zone-${zone}`, "--maxmemory", "64mb");
await cluster.settle();
await cluster.client().call("SHIELD", "SET", "page:");

let isDone = false;
const visitors = Array.from({ length: CONNECTIONS }, async (_, at) => {
  const client = cluster.client(cluster.nodes[at % 3]);
  while (!isDone) await Promise.all([read(client), sleep(11 + 2 * Math.sin(Date.now() / 30_000))]);
});
await sleep(SMALL_MS);

const browser = await startChromium();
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
