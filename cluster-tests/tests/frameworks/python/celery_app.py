"""Celery as broker and for results: priorities, a chord, a countdown, and remote control."""

from celery import Celery, chord

from support import PATIENCE_S, URL, run_jobs, slowly_double, worker

app = Celery("celery_app", broker=URL, backend=URL)
double = app.task(slowly_double)


@app.task
def total(numbers):
    return sum(numbers)


if __name__ == "__main__":
    with worker("celery", "--app=celery_app", "worker", "--concurrency=2"):
        later = double.apply_async([21], countdown=1)
        run_jobs(lambda number: double.apply_async([number], priority=number % 10), lambda job: job.get(PATIENCE_S))
        assert chord(double.s(number) for number in range(5))(total.s()).get(PATIENCE_S) == 20
        assert later.get(PATIENCE_S) == 42
        assert len(app.control.ping(timeout=PATIENCE_S, limit=1)) == 1
