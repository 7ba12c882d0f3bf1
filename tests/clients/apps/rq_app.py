"""RQ. The last job's result is read back."""

import os
import sys

from steps import TAG, URL, note, run

os.environ["RQ_KEY_PREFIX"] = f"{TAG}rq"
from redis import Redis  # noqa: E402
from rq import Queue, Worker  # noqa: E402

queue = Queue(connection=Redis.from_url(URL, socket_timeout=None))


def step(number):
    queue.enqueue(note, "done", number)
    note("accepted", number)


if sys.argv[1:] == ["worker"]:
    Worker([queue], connection=queue.connection).work(logging_level="WARNING")
else:
    run(step)
    assert queue.enqueue(abs, -7).latest_result(timeout=600).return_value == 7
    if os.path.exists("faults"):
        # RQ keeps the job of a worker that met an error, and leaves it to an operator to run it again.
        for place in (queue.intermediate_queue, queue.started_job_registry, queue.failed_job_registry):
            for job in map(queue.fetch_job, place.get_job_ids()):
                queue.enqueue(job.func, *job.args)
