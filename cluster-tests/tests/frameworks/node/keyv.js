// Keyv, and cache-manager on top of it.
const {createKeyv} = require('@keyv/redis');
const {createCache} = require('cache-manager');
const {assert, fail, main, range} = require('./support');

main(async (url) => {
  const keyv = createKeyv(url, {namespace: 'pages'});
  keyv.on('error', fail);
  const keys = range(20).map((number) => `page:${number}`);
  const entries = keys.map((key, value) => ({key, value, ttl: 600000}));
  await keyv.setMany(entries);
  assert.deepEqual(await keyv.getMany(keys), range(20));
  await keyv.deleteMany(keys.slice(10));
  assert.deepEqual(await keyv.hasMany(keys), range(20).map((number) => number < 10));
  await keyv.clear();
  assert.deepEqual(await keyv.hasMany(keys), keys.map(() => false));

  const cache = createCache({stores: [keyv]});
  assert.equal(await cache.wrap('user', () => 'loaded'), 'loaded');
  assert.equal(await cache.wrap('user', () => 'loaded again'), 'loaded');
  await cache.mset(entries);
  assert.deepEqual(await cache.mget(keys), range(20));
});
