"""arq with plain and deferred jobs. The last job's result is read back. Its key prefixes are fixed: it has no tag."""

import asyncio
import os
import sys
from dataclasses import replace

from arq import Worker, create_pool, func
from arq.connections import RedisSettings
from arq.constants import in_progress_key_prefix
from steps import URL, note, run

SETTINGS = replace(RedisSettings.from_dsn(URL), conn_timeout=120)
loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)


async def job(_, number):
    note("done", number)
    return number


async def enqueue(number):
    if not await pool.enqueue_job("job", number, _defer_by=0.02 if number % 2 else None):
        raise RuntimeError("EXEC was aborted, though nobody wrote the watched key")
    note("accepted", number)


async def finish():
    last = await pool.enqueue_job("job", -1)
    assert await last.result(poll_delay=0.05) == -1
    if os.path.exists("faults"):
        # Jobs that an ended worker had claimed would come back only after five minutes.
        for claim in await pool.keys(f"{in_progress_key_prefix}*"):
            await pool.delete(claim)
    await pool.aclose()


if sys.argv[1:] == ["worker"]:
    Worker([func(job, name="job")], redis_settings=SETTINGS).run()
else:
    pool = loop.run_until_complete(create_pool(SETTINGS))
    run(lambda number: loop.run_until_complete(enqueue(number)))
    loop.run_until_complete(finish())
