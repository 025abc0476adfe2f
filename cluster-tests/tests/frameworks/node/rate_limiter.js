// rate-limiter-flexible, with concurrent requests over two connections.
const Redis = require('ioredis');
const {RateLimiterRedis} = require('rate-limiter-flexible');
const {assert, main, range} = require('./support');

main(async (url) => {
  const limiters = range(2).map(() => new RateLimiterRedis({storeClient: new Redis(url), points: 3, duration: 600}));
  for (const user of range(10)) {
    const tries = await Promise.allSettled(range(8).map((turn) => limiters[turn % 2].consume(user)));
    assert.equal(tries.filter(({status}) => status === 'fulfilled').length, 3);
    assert.equal((await limiters[0].get(user)).consumedPoints, 8);
    await limiters[0].delete(user);
    assert.equal((await limiters[1].consume(user)).remainingPoints, 2);
  }
});
