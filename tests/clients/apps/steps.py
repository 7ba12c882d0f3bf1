"""The pace of the Python programs; `../programs` describes the files."""

import itertools
import os
import time

URL, OTHER_URL, TAG = os.environ["REDIS_URL"], os.environ["OTHER_URL"], os.environ["KVORUM_TAG"]
STEPS_AFTER_STOP = 10


def note(file: str, line):
    with open(file, "a") as lines:
        lines.write(f"{line}\n")


def run(step) -> int:
    """Calls `step` with 0, 1, … and returns how many calls succeeded. The server may answer errors only during a fault."""
    left, good = STEPS_AFTER_STOP, 0
    for number in itertools.count():
        os.read(0, 1)
        is_over = os.path.exists("stop")
        try:
            step(number)
            good += 1
        except Exception as error:
            if isinstance(error, AssertionError) or is_over or not os.path.exists("faults"):
                raise
            print(f"step {number}: {error!r}", flush=True)
        note("running", number)
        left -= is_over
        if not left:
            return good
        time.sleep(0.02)
