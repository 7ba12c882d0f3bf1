"""Says at intervals what a long run is doing, because the compiler and the Rust tests end no case for minutes."""

import json
import threading
import time
from contextlib import suppress

INTERVAL_S = 30


def compiled_crates(listing):
    """The crates that a running `scripts/build-tests` has finished."""
    with suppress(FileNotFoundError):
        messages = map(json.loads, listing.with_suffix(".json.new").read_text().split("\n")[:-1])
        return [it["target"]["name"] for it in messages if it.get("fresh") is False]
    return []


class Progress:
    def __init__(self, listing):
        self.listing = listing
        self.running = []
        self.ended = 0
        self.finished = threading.Event()

    def pytest_sessionstart(self, session):
        threading.Thread(target=self.report, args=[session], daemon=True).start()

    def pytest_runtest_logstart(self, nodeid):
        self.running.append(nodeid)

    def pytest_runtest_logfinish(self, nodeid):
        self.running.remove(nodeid)
        self.ended += 1

    def pytest_sessionfinish(self):
        self.finished.set()

    def report(self, session):
        begun = time.monotonic()
        while not self.finished.wait(INTERVAL_S):
            line = f"after {time.monotonic() - begun:.0f} s, {self.ended} of {session.testscollected} cases have ended"
            for oldest in self.running[:1]:
                line += f"; running {oldest.partition('::')[2]}"
            if crates := compiled_crates(self.listing):
                line += f"; compiled {len(crates)} crates, last {crates[-1]}"
            session.config.get_terminal_writer().write(f"\n{line} ", flush=True)
