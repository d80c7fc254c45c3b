# SPDX-License-Identifier: Apache-2.0
"""The client of a life, and the record of its writes.

Owns      a thread that writes without end, and the comparison of a member with the record.
Holds     1. each key is written once, so a member must have each acknowledged key, and no key that was never sent;
          2. only a disaster may take writes along, and only those after its mark.
Never     reads a log or a file of a member.
"""

import json
import threading
import time

from support import sh, until

PREFIX = "/record/"
PAUSE_S = 0.2


def flags_of(certs: str) -> str:
    return f"--cacert=srv/{certs}/ca.pem --cert=srv/{certs}/client.pem --key=srv/{certs}/client.key"


class Record:
    def __init__(self, target: str) -> None:
        self.target = target
        self.sent = 0
        self.acknowledged: set[int] = set()
        self.failures = 0
        self.is_writing = threading.Lock()
        threading.Thread(target=self.write_without_end, daemon=True).start()

    def write_without_end(self) -> None:
        while True:
            time.sleep(PAUSE_S)
            with self.is_writing:
                self.sent += 1
                if (
                    sh(f"cairnctl {self.target} --command-timeout=2s put {PREFIX}{self.sent} v{self.sent}", None)
                    == "OK"
                ):
                    self.acknowledged.add(self.sent)
                else:
                    self.failures += 1

    def mark(self) -> int:
        """Returns the number of a write that is acknowledged from now on."""
        begun = self.sent
        until("an acknowledged write", lambda: max(self.acknowledged.copy(), default=0) > begun)
        return max(self.acknowledged.copy())

    def forgive_after(self, mark: int) -> None:
        with self.is_writing:
            self.acknowledged = {number for number in self.acknowledged if number <= mark}

    def compare(self, target: str) -> None:
        wanted = self.acknowledged.copy()
        words = sh(f"cairnctl {target} --command-timeout=60s get --prefix {PREFIX}").split()
        stored = {int(key.removeprefix(PREFIX)): value for key, value in zip(words[::2], words[1::2], strict=True)}
        assert wanted <= stored.keys(), f"{target} lacks {sorted(wanted - stored.keys())}"
        assert all(value == f"v{number}" and number <= self.sent for number, value in stored.items()), stored

    def revision(self) -> int:
        return int(json.loads(sh(f"cairnctl {self.target} --command-timeout=60s get k -w json"))["header"]["revision"])
