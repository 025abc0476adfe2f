const Redis = require("ioredis");

const [pem, ...ports] = process.argv.slice(2);
const tls = { ca: require("node:fs").readFileSync(pem) };
const redis = new Redis({
  name: "mymaster",
  sentinels: ports.map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  password: "hush",
  sentinelPassword: "hush",
  tls,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
  failoverDetector: true,
  commandTimeout: 30000,
});
// It connects again by itself, and sends the waiting commands then.
redis.on("error", () => {});

(async () => {
  for await (const _ of require("node:readline").createInterface({ input: process.stdin })) {
    await redis.incr("node");
    console.log((await redis.info("server")).match(/tcp_port:(\d+)/)[1]);
  }
  process.exit(0);
})();
