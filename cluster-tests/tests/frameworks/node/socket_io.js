// The Redis adapter of socket.io: one server reaches the client of another.
const {once} = require('node:events');
const http = require('node:http');
const {createAdapter} = require('@socket.io/redis-adapter');
const {createClient} = require('redis');
const {Server} = require('socket.io');
const {io} = require('socket.io-client');
const {assert, main} = require('./support');

async function serve(url) {
  const [publisher, subscriber] = [await createClient({url}).connect(), await createClient({url}).connect()];
  const server = new Server(http.createServer(), {adapter: createAdapter(publisher, subscriber)});
  server.on('connection', (socket) => socket.join('room'));
  await once(server.httpServer.listen(0, '127.0.0.1'), 'listening');
  // The reply follows those of the adapter's subscriptions.
  await subscriber.ping();
  return server;
}

main(async (url) => {
  const [near, far] = [await serve(url), await serve(process.env.REDIS_OTHER_URL ?? url)];
  const client = io(`http://127.0.0.1:${near.httpServer.address().port}`);
  await once(client, 'connect');
  far.to('room').emit('news', 'hello');
  assert.deepEqual(await once(client, 'news'), ['hello']);
  // These count the servers with PUBSUB NUMSUB.
  assert.deepEqual((await far.in('room').fetchSockets()).map(({id}) => id), [client.id]);
  client.on('question', (reply) => reply(42));
  assert.deepEqual(await far.timeout(60000).emitWithAck('question'), [42]);
});
