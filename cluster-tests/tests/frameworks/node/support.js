// Shared by the applications: the server's URL, and the course of a test with jobs.
const assert = require('node:assert/strict');
const {once} = require('node:events');
const {setTimeout} = require('node:timers/promises');

const JOBS = 40;
const range = (count) => [...Array(count).keys()];

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Runs an application, and ends the process without waiting for its connections.
function main(application) {
  process.exitCode = 1;
  application(process.env.REDIS_URL).then(() => process.exit(0), fail);
}

// The work of a job. It takes a moment, so that other jobs wait in the queue.
const slowlyDouble = (number) => setTimeout(10, 2 * number);

// Enqueues jobs before and after the moment at which a node may be killed. All must have their results.
async function runJobs(enqueue, resultOf) {
  const jobs = await Promise.all(range(JOBS / 2).map(enqueue));
  await resultOf(jobs[0]);
  console.log('midway');
  await once(process.stdin, 'readable');
  jobs.push(...(await Promise.all(range(JOBS).slice(JOBS / 2).map(enqueue))));
  for (const [number, job] of jobs.entries()) assert.equal(await resultOf(job), 2 * number);
}

module.exports = {assert, fail, main, range, runJobs, slowlyDouble};
