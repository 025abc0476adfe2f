// Returns the cached value of a key. If a new one is needed, one caller of all processes calls `load`.
// `redis` is a client of ioredis, which all callers may share. `load` returns a string, or null if there is no such value.
async function remember(redis, key, ttlSeconds, load) {
  const giveUpAt = Date.now() + 30_000;
  let hasWaited = false;
  for (let pauseMs = 5; Date.now() < giveUpAt; pauseMs = Math.min(2 * pauseMs, 200)) {
    // WAIT 0: a wait in the node would hold up the other callers of this connection.
    const [old, token, ms] = await redis.call("FETCH", key, "WAIT", 0);
    if (token !== null) return loadAndFill(redis, key, ttlSeconds, load, token, hasWaited);
    // With `ms` but without a value, the origin is known to have none.
    if (old !== null || ms > 0) return old;
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    hasWaited = true;
  }
  return load();
}

async function loadAndFill(redis, key, ttlSeconds, load, token, hasWaited) {
  // If this process dies, the lease ends with its connection. Each load repeats this, because a reconnect undoes it.
  await redis.call("CLIENT", "CAPA", "shared").catch(() => {});
  let value;
  try {
    value = await load();
  } catch (error) {
    // A value that is still cached is served. The token is kept, so the origin is asked again only after LEASE.
    const [old, newToken] = await redis.call("FETCH", key, "WAIT", 0);
    if (old !== null) return old;
    // After a second load in vain all callers may load, so that they do not fail one after the other.
    await redis.call("RELEASE", key, newToken ?? token, ...(hasWaited ? ["FAILED"] : []));
    throw error;
  }
  if (value !== null) await redis.call("FILL", key, token, value, "EX", ttlSeconds);
  else await redis.call("RELEASE", key, token, "ABSENT", 5);
  return value;
}

module.exports = { remember };
