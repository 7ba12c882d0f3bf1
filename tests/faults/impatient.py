"""Clients that time out, close their connections and go on through another node."""

import itertools
import random
import threading

CLIENTS = 4
TIMEOUTS_S = (0.25, 2)
PAUSE_S = 0.1


class Impatient:
    """Each client has a key of its own, so its next GETSET shows a write that came late. Its MSETs cross shards."""

    def __init__(self, recorder, seed):
        self.recorder = recorder
        self.threads = [threading.Thread(target=self._write, args=(seed, n), daemon=True) for n in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def finish(self):
        for thread in self.threads:
            thread.join()

    def _write(self, seed, client):
        chance, key, failed = random.Random(f"{seed} impatient {client}"), f"impatient:{client}", None
        for number in itertools.count():
            if self.recorder.stop.wait(PAUSE_S):
                return
            node, value = chance.choice([it for it in self.recorder.nodes if it is not failed]), f"v{number}"
            action, words = {"get_set": value}, ["GETSET", value]
            if chance.random() < 0.25:
                action, words = {"set": value}, ["MSET", value, f"{key}:copy", value]
            failed = self.recorder.record(node, key, action, words, chance.uniform(*TIMEOUTS_S)) and node
