// ioredis and node-redis: transactions over many keys, scans, a blocking read and messages.
const {once} = require('node:events');
const Redis = require('ioredis');
const {createClient} = require('redis');
const {assert, main, range} = require('./support');

main(async (url) => {
  const [io, client] = [new Redis(url), await createClient({url}).connect()];
  const keys = range(20).map((number) => `key:${number}`).sort();
  assert.deepEqual(await io.multi(keys.map((key) => ['incr', key])).exec(), keys.map(() => [null, 1]));
  assert.deepEqual(await keys.reduce((multi, key) => multi.incr(key), client.multi()).exec(), keys.map(() => 2));
  assert.deepEqual(await client.mGet(keys), keys.map(() => '2'));
  for (const scan of [io.scanStream(), client.scanIterator()]) {
    const found = [];
    for await (const part of scan) found.push(...part);
    assert.deepEqual(found.sort(), keys);
  }
  const popped = client.brPop(['high', 'low'], 0);
  await io.lpush('low', 'job');
  assert.deepEqual({...(await popped)}, {key: 'low', element: 'job'});
  await io.subscribe('news');
  const [message] = await Promise.all([once(io, 'message'), client.publish('news', 'hello')]);
  assert.deepEqual(message, ['news', 'hello']);
});
