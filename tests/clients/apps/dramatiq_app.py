"""Dramatiq with plain and delayed jobs. Its one script declares none of the keys that it uses."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from redis import Redis
from steps import TAG, URL, note, run

OPTIONS = {"client": Redis.from_url(URL, socket_timeout=None), "namespace": f"{TAG}dramatiq"}
dramatiq.set_broker(RedisBroker(**OPTIONS))


@dramatiq.actor
def job(number):
    note("done", number)


def step(number):
    job.send_with_options(args=(number,), delay=20 if number % 2 else None)
    note("accepted", number)


if __name__ == "__main__":
    run(step)
    if os.path.exists("faults"):
        # Jobs whose fetch got no reply belong to the worker until it has been gone for a minute. This broker takes
        # every worker for gone, and its maintenance calls KEYS in the script.
        impatient = RedisBroker(**OPTIONS, heartbeat_timeout=-60_000, maintenance_chance=1_000_000)
        for queue in ("default", "default.DQ"):
            impatient.do_qsize(queue)
