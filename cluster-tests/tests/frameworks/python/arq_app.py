"""arq: results, a deferred job, and unique ids."""

import asyncio

from arq.connections import RedisSettings, create_pool

from support import PATIENCE_S, URL, run_jobs, slowly_double, worker


async def double(_context, number):
    return slowly_double(number)


class Settings:
    functions = [double]
    redis_settings = RedisSettings.from_dsn(URL)


async def result_of(job):
    """`result` reads the result and the queue in one transaction, which is atomic only in a whole database."""
    async with asyncio.timeout(PATIENCE_S):
        while Settings.redis_settings.database == 0 and not await job.result_info():
            await asyncio.sleep(0.02)
        return await job.result(poll_delay=0.02)


if __name__ == "__main__":
    run = asyncio.new_event_loop().run_until_complete
    queue = run(create_pool(Settings.redis_settings))
    with worker("arq", "arq_app.Settings"):
        later = run(queue.enqueue_job("double", 21, _job_id="once", _defer_by=1))
        assert run(queue.enqueue_job("double", 0, _job_id="once")) is None
        run_jobs(
            lambda number: run(queue.enqueue_job("double", number)),
            lambda job: run(result_of(job)),
        )
        assert run(result_of(later)) == 42
