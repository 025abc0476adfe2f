// connect-redis as the store of express-session.
const {once} = require('node:events');
const http = require('node:http');
const {RedisStore} = require('connect-redis');
const session = require('express-session');
const {createClient} = require('redis');
const {assert, fail, main, range} = require('./support');

main(async (url) => {
  const store = new RedisStore({client: await createClient({url}).connect()});
  const sessions = session({store, secret: 'test', resave: false, saveUninitialized: false});
  const server = http.createServer((request, response) =>
    sessions(request, response, (error) => {
      if (error) fail(error);
      request.session.visits = (request.session.visits ?? 0) + 1;
      response.end(String(request.session.visits));
    }),
  );
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const page = `http://127.0.0.1:${server.address().port}/`;
  for (const _ of range(10)) {
    const first = await fetch(page);
    assert.equal(await first.text(), '1');
    const second = await fetch(page, {headers: {cookie: first.headers.get('set-cookie')}});
    assert.equal(await second.text(), '2');
  }
  assert.deepEqual((await store.all()).map(({visits}) => visits), Array(10).fill(2));
  await store.clear();
  assert.equal(await store.length(), 0);
});
