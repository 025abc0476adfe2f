// bee-queue: results by messages, and a delayed job.
const {once} = require('node:events');
const Queue = require('bee-queue');
const {assert, fail, main, runJobs, slowlyDouble} = require('./support');

main(async (url) => {
  const options = {redis: {url}, activateDelayedJobs: true, prefix: process.env.QUEUE_PREFIX ?? 'bq'};
  const queue = new Queue('jobs', options).on('error', fail);
  const results = new Map();
  queue.on('job succeeded', (id, result) => results.set(id, result));
  await queue.ready();
  queue.process((job) => slowlyDouble(job.data.number));

  async function resultOf(job) {
    while (!results.has(job.id)) await once(queue, 'job succeeded');
    return results.get(job.id);
  }

  await runJobs((number) => queue.createJob({number}).save(), resultOf);
  assert.equal(await resultOf(await queue.createJob({number: 21}).delayUntil(Date.now() + 300).save()), 42);
  const {waiting, active, failed, succeeded} = await queue.checkHealth();
  assert.deepEqual([waiting, active, failed, succeeded], [0, 0, 0, results.size]);
});
