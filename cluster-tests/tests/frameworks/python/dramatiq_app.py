"""dramatiq as broker and for results: a delayed message, and a pipeline."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from support import PATIENCE_S, URL, run_jobs, slowly_double, worker

broker = RedisBroker(url=URL)
# The wait for a result is longer than redis-py's default timeout.
broker.add_middleware(Results(backend=RedisBackend(url=f"{URL}?socket_timeout={2 * PATIENCE_S}")))
dramatiq.set_broker(broker)
double = dramatiq.actor(slowly_double, store_results=True)


def result_of(message):
    return message.get_result(block=True, timeout=PATIENCE_S * 1000)


if __name__ == "__main__":
    later = double.send_with_options(args=(21,), delay=500)
    with worker("dramatiq", "dramatiq_app", "--processes=1", "--threads=2"):
        run_jobs(double.send, result_of)
        assert result_of((double.message(1) | double.message()).run()) == 4
        assert result_of(later) == 42
