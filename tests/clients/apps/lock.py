"""redis-py's Lock: three threads take turns, and no two hold it at once."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from redis import Redis, ResponseError
from redis.exceptions import LockNotOwnedError
from steps import OTHER_URL, TAG, URL, run

inside = threading.Lock()


def contend(token: str, url: str) -> int:
    lock = Redis.from_url(url, socket_timeout=None).lock(f"{TAG}lock", timeout=600, sleep=0.005)

    def step(_):
        try:
            lock.acquire(token=token)
            assert inside.acquire(blocking=False), "two hold the lock"
            time.sleep(0.005)
            inside.release()
            assert lock.extend(1) and lock.owned()
            lock.release()
        except LockNotOwnedError as error:
            raise AssertionError("the lock was lost") from error
        except ResponseError:
            # After an unknown outcome the lock may be this thread's.
            lock.lua_release(keys=[lock.name], args=[token], client=lock.redis)
            raise

    return run(step)


with ThreadPoolExecutor() as pool:
    print(f"held {sum(pool.map(contend, 'abc', (URL, OTHER_URL, URL)))} times, by one at a time")
