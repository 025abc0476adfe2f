// ioredis and node-redis with TLS and a user. Arguments: a node's TLS port, the file with its certificate, its
// redirect port with TLS, and its host.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { createClient, createCluster } = require("redis");

const node = { host: process.argv[5], port: Number(process.argv[2]) };
const seed = { ...node, port: Number(process.argv[4]) };
const ca = require("node:fs").readFileSync(process.argv[3]);
const user = { username: "shop", password: "hush" };

async function check(client) {
  for (let number = 0; number < 20; number++) {
    await client.set(`shop:${number}`, `value ${number}`);
    assert.equal(await client.get(`shop:${number}`), `value ${number}`);
  }
  await assert.rejects(client.get("other"), /NOPERM/);
}

async function main() {
  const redisOptions = { ...user, tls: { ca } };
  await check(new Redis({ ...node, ...redisOptions }));
  // By default ioredis replaces the name of a seed by its address.
  const dnsLookup = (name, done) => done(null, name);
  await check(new Redis.Cluster([seed], { redisOptions, dnsLookup, clusterRetryStrategy: () => null }));

  const socket = { tls: true, ca, reconnectStrategy: false };
  await check(await createClient({ ...user, socket: { ...node, ...socket } }).connect());
  await check(await createCluster({ rootNodes: [{ socket: seed }], defaults: { ...user, socket } }).connect());
}

main().then(() => process.exit(0));
