// BullMQ: results by events, priorities, a delayed job, a retry, and a flow.
const {FlowProducer, Queue, QueueEvents, Worker} = require('bullmq');
const {assert, fail, main, runJobs, slowlyDouble} = require('./support');

const WORK = {
  double: (job) => slowlyDouble(job.data.number),
  flaky: (job) => job.attemptsMade || Promise.reject(new Error('the first attempt fails')),
  total: async (job) => Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value),
};

main(async (url) => {
  const options = {connection: {url}, prefix: process.env.QUEUE_PREFIX ?? 'bull'};
  const queue = new Queue('jobs', options).on('error', fail);
  const events = new QueueEvents('jobs', {...options, lastEventId: '0'}).on('error', fail);
  new Worker('jobs', async (job) => WORK[job.name](job), options).on('error', fail);
  const resultOf = (job) => job.waitUntilFinished(events);

  const later = await queue.add('double', {number: 21}, {delay: 500});
  await runJobs((number) => queue.add('double', {number}, {priority: number % 3}), resultOf);
  assert.equal(await resultOf(await queue.add('flaky', {}, {attempts: 2})), 1);
  const children = [1, 2].map((number) => ({name: 'double', queueName: 'jobs', data: {number}}));
  const flow = await new FlowProducer(options).add({name: 'total', queueName: 'jobs', children});
  assert.equal(await resultOf(flow.job), 6);
  assert.equal(await resultOf(later), 42);
});
