# SPDX-License-Identifier: Apache-2.0
"""A client that writes through any member, and remembers what was acknowledged.

Owns      one thread, and the keys below /written/.
Never     repeats a write: one that fails may or may not have happened.
"""

import itertools
import threading

from support import sh, until


class Writer:
    pause_s = 0.02

    def __init__(self, client: str) -> None:
        """`client` is the line that runs etcdctl with all endpoints."""
        self.client = client
        self.acknowledged: list[str] = []
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.write_without_end, daemon=True)
        self.thread.start()

    def write_without_end(self) -> None:
        for number in itertools.count():
            if self.ends.wait(self.pause_s):
                return
            self.write(f"/written/{number}")

    def write(self, key: str) -> None:
        if sh(f"{self.client} --command-timeout=3s put {key} yes", None) == "OK":
            self.acknowledged.append(key)

    def wait_for_more(self) -> None:
        count = len(self.acknowledged)
        until("more writes", lambda: len(self.acknowledged) > count + 10)

    def check(self, client: str) -> int:
        """Returns the number of acknowledged writes, all of which `client` must see."""
        acknowledged = set(self.acknowledged)
        lost = acknowledged - set(sh(f"{client} --command-timeout=60s get /written/ --prefix --keys-only").split())
        assert acknowledged and not lost, lost
        return len(acknowledged)

    def stop(self) -> None:
        self.ends.set()
        self.thread.join()
