"""Sends COUNT tasks to a Celery worker, and fetches their results."""

import multiprocessing
import sys

from celery import Celery  # type: ignore[import-not-found]

port, count = map(int, sys.argv[1:])
app = Celery(broker=f"redis://127.0.0.1:{port}", backend=f"redis://127.0.0.1:{port}")


@app.task(name="job")
def job(number: int) -> int:
    return number


arguments = ["--quiet", "worker", "--pool", "solo", "--without-mingle"]
worker = multiprocessing.get_context("fork").Process(target=app.worker_main, args=[arguments])
worker.start()
try:
    results = [job.delay(number) for number in range(count)]
    assert [result.get(timeout=60) for result in results] == list(range(count))
finally:
    worker.kill()
