"""Celery with the server as its broker and as its store of results."""

import os

from celery import Celery
from steps import TAG, URL, note, run

app = Celery(broker=URL, backend=URL)
app.conf.broker_transport_options = {"global_keyprefix": TAG}


@app.task(name="job")
def job(number):
    note("done", number)
    return number


def step(number):
    job.apply_async([number], priority=number % 10, ignore_result=True)
    note("accepted", number)


if __name__ == "__main__":
    run(step)
    assert job.delay(-1).get() == -1
    if os.path.exists("faults"):
        # Jobs that an ended worker had fetched ahead would come back only after an hour.
        channel = app.connection().default_channel
        for tag in channel.client.zrevrangebyscore(channel.unacked_index_key, "+inf", 0):
            channel.qos.restore_by_tag(tag.decode())
