// redlock: three connections share a counter, which only the lock protects.
const Redis = require('ioredis');
const Redlock = require('redlock');
const {assert, fail, main, range} = require('./support');

async function count(client) {
  const redlock = new Redlock([client], {retryCount: -1, retryDelay: 5, retryJitter: 5}).on('clientError', fail);
  for (const _ of range(10)) {
    const lock = await redlock.lock('lock', 60000);
    await client.set('counter', Number(await client.get('counter')) + 1);
    await lock.extend(60000);
    await lock.unlock();
  }
}

main(async (url) => {
  const clients = range(3).map(() => new Redis(url));
  await Promise.all(clients.map(count));
  assert.equal(await clients[0].get('counter'), '30');
});
