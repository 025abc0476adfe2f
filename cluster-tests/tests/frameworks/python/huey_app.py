"""huey: results, a scheduled job, and a pipeline."""

from huey import RedisHuey

from support import PATIENCE_S, URL, run_jobs, slowly_double, worker

queue = RedisHuey("jobs", url=URL)
double = queue.task()(slowly_double)


def result_of(job):
    return job.get(blocking=True, timeout=PATIENCE_S, max_delay=0.05)


if __name__ == "__main__":
    with worker("huey.bin.huey_consumer", "huey_app.queue", "--quiet"):
        later = double.schedule([21], delay=1)
        run_jobs(double, result_of)
        assert result_of(queue.enqueue(double.s(1).then(double))) == [2, 4]
        assert result_of(later) == 42
