"""A client that writes all the time, as an application does, and then looks for each acknowledged write."""

import itertools
import threading
from contextlib import contextmanager, suppress

from harness import Disconnected, ReplyError, wait_until


class Writer:
    def __init__(self, connect):
        """`connect` returns a client that has logged in."""
        self.connect, self.acknowledged, self.numbers = connect, [], itertools.count()

    def call(self, *command):
        with self.connect() as client:
            return client.call(*command)

    def proceeds(self):
        before = len(self.acknowledged)
        wait_until("writes are acknowledged", lambda: len(self.acknowledged) > before + 1)

    def check(self):
        assert wait_until("the keys are read", lambda: self.call("MGET", *self.acknowledged)) == self.acknowledged

    @contextmanager
    def writing(self):
        is_done = threading.Event()

        def write():
            while not is_done.wait(0.1):
                key = b"key:%d" % next(self.numbers)
                with suppress(OSError, Disconnected, ReplyError):
                    self.call("SET", key, key)
                    self.acknowledged.append(key)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            self.proceeds()
            yield
            self.proceeds()
        finally:
            is_done.set()
            thread.join()
        self.check()
