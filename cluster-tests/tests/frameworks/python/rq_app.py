"""RQ: results, a job that depends on another, a scheduled job, and one that fails."""

from datetime import timedelta

from redis import Redis
from rq import Queue

from support import URL, run_jobs, slowly_double, worker

queue = Queue(connection=Redis.from_url(URL))


def outcome_of(job):
    while not (outcome := job.latest_result(timeout=1)):
        assert process.poll() is None, "the worker has ended"
    return outcome


later = queue.enqueue_in(timedelta(seconds=1), slowly_double, 21)
with worker("rq.cli", "worker", "--url", URL, "--with-scheduler", "--quiet") as process:
    run_jobs(lambda number: queue.enqueue(slowly_double, number), lambda job: outcome_of(job).return_value)
    dependent = queue.enqueue(slowly_double, 4, depends_on=queue.enqueue(slowly_double, 3))
    assert [outcome_of(job).return_value for job in (dependent, later)] == [8, 42]
    assert "TypeError" in outcome_of(queue.enqueue(slowly_double, None)).exc_string
