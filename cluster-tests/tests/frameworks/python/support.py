"""Shared by the applications: the server's URL, worker processes, and the course of a test with jobs."""

import contextlib
import os
import subprocess
import sys
import threading
import time

URL = os.environ["REDIS_URL"]
JOBS = 40
PATIENCE_S = 90
SHUTDOWN_S = 20


def slowly_double(number):
    """The work of a job. It takes a moment, so that other jobs wait in the queue."""
    time.sleep(0.01)
    return 2 * number


def fail_if_it_ends(process, is_done):
    process.wait()
    if not is_done.is_set():
        os._exit(1)


@contextlib.contextmanager
def worker(*arguments):
    """Runs a module as a worker process."""
    with subprocess.Popen([sys.executable, "-m", *arguments], stdin=subprocess.DEVNULL, stdout=sys.stderr) as process:
        is_done = threading.Event()
        threading.Thread(target=fail_if_it_ends, args=(process, is_done), daemon=True).start()
        try:
            yield process
        finally:
            is_done.set()
            process.terminate()
            # arq's worker can hang if the signal cancels the end of a job.
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(SHUTDOWN_S)
            process.kill()


def run_jobs(enqueue, result_of):
    """Enqueues jobs before and after the moment at which a node may be killed. All must have their results."""
    jobs = [enqueue(number) for number in range(JOBS // 2)]
    results = [result_of(jobs[0])]

    print("midway", flush=True)
    sys.stdin.readline()

    jobs += [enqueue(number) for number in range(JOBS // 2, JOBS)]
    results += map(result_of, jobs[1:])
    assert results == [2 * number for number in range(JOBS)], results
