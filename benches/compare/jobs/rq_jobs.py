"""Enqueues COUNT jobs with RQ, and runs them in a worker that does not fork."""

import sys

from redis import Redis  # type: ignore[import-not-found]
from rq import Queue, SimpleWorker  # type: ignore[import-not-found]

port, count = map(int, sys.argv[1:])
queue = Queue(connection=Redis("127.0.0.1", port))
for number in range(count):
    queue.enqueue(abs, number)
SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="WARNING")
assert queue.finished_job_registry.count == count
