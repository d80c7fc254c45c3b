# SPDX-License-Identifier: Apache-2.0
"""Machines for `cairn init` and `cairn join`: each has a directory, a home and a loopback address.

Owns      them, and a client that writes without end. The first two arguments are `cairn` and `cairnctl`.
Never     gives a machine a network of its own: three_debians.py does.
"""

import fcntl
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

from support import sh, until

NUMBERS = itertools.count(1)
sh(f"ln -s {sys.argv[1]} bin/cairn; ln -s {sys.argv[2]} bin/cairnctl")


class Machine:
    def __init__(self, flags: str = "") -> None:
        number = next(NUMBERS)
        self.name, self.address = f"m{number}", f"127.0.1.{number}"
        self.dir = Path(self.name).absolute()
        self.pki = self.dir / "pki"
        self.flags = f"--dir={self.dir} --name={self.name} --address={self.address} {flags}"
        self.env = f"env HOME={self.dir}.home"

    def init(self, flags: str = "") -> "Machine":
        sh(self.init_line(flags))
        return self

    def init_line(self, flags: str = "") -> str:
        return f"{self.env} cairn init {self.flags} {flags}"

    def token(self, flags: str = "") -> str:
        return str(json.loads(sh(f"cairn token --dir={self.dir} --json {flags}"))["token"])

    def join_line(self, member: "Machine", token: str = "") -> str:
        return f"{self.env} cairn join {member.address} --token={token or member.token()} {self.flags}"

    def join(self, member: "Machine") -> "Machine":
        sh(self.join_line(member))
        return self

    def ctl(self, line: str, status: int | None = 0) -> str:
        """Asks this member alone."""
        return sh(f"cairnctl {self.as_root()} --endpoints={self.address}:2379 --command-timeout=60s {line}", status)

    def at(self, line: str, status: int | None = 0) -> str:
        """Asks through the context of this machine."""
        return sh(f"{self.env} cairnctl {line}", status)

    def remove(self, member: "Machine") -> None:
        """As in etcd, the voters must have been connected for 5 s."""
        until("the removal", lambda: "unhealthy" not in self.at(f"member remove {member.name}", None))

    def findings(self) -> dict[str, Any]:
        return {finding["id"]: finding for finding in json.loads(self.at("doctor --json", None))["findings"]}

    def add_user(self, name: str, flags: str = "") -> str:
        """Returns the flags of a new user with the role root."""
        self.at(f"user add {name} --with-certificate {flags}")
        self.at(f"user grant-role {name} root")
        return f"--cacert={name}.certs/ca.pem --cert={name}.certs/client.pem --key={name}.certs/client.key"

    def as_root(self) -> str:
        return f"--cacert={self.dir}/pki/ca.pem --cert={self.dir}/pki/root.pem --key={self.dir}/pki/root.key"

    def members(self) -> list[Any]:
        return list(json.loads(self.ctl("member list -w json"))["members"])

    def voters(self) -> list[str]:
        return sorted(member["name"] for member in self.members() if not member.get("isLearner"))

    def leads(self) -> bool:
        status = json.loads(self.ctl("endpoint status -w json"))[0]["Status"]
        return bool(status.get("leader") == status["header"]["member_id"])

    def send_signal(self, number: signal.Signals) -> None:
        os.kill(int((self.dir / "member.pid").read_text()), number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
        sh(f"flock {self.dir}/member.pid true")

    def stop(self) -> None:
        self.send_signal(signal.SIGTERM)
        sh(f"flock {self.dir}/member.pid true")

    def is_running(self) -> bool:
        try:
            with (self.dir / "member.pid").open() as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except FileNotFoundError:
            pass
        return False

    def power_off(self) -> None:
        """Kills the member if it runs. One that has only just started has not written its process id yet."""

        def is_off() -> bool:
            if self.is_running() and (self.dir / "member.pid").read_text().endswith("\n"):
                self.send_signal(signal.SIGKILL)
            return not self.is_running()

        until(f"the end of {self.name}", is_off)

    def power_on(self) -> None:
        """Starts the member as a boot does, without a check and without waiting for a quorum."""
        if self.is_running():
            return
        with (self.dir / "member.pid").open("w") as lock, (self.dir / "member.log").open("a") as log:
            fcntl.flock(lock, fcntl.LOCK_EX)
            subprocess.Popen(["cairn", "background-member", self.dir], stdin=lock, stdout=log, stderr=log)

    def start(self) -> None:
        sh(f"{self.env} cairn join {self.address} --dir={self.dir}")


def three() -> list[Machine]:
    first = Machine().init()
    return [first, Machine().join(first), Machine().join(first)]


def endpoints_of(members: list[Machine]) -> str:
    return ",".join(f"https://{member.address}:2379" for member in members)


class Writer:
    """Each write has a new connection."""

    def __init__(self, members: list[Machine], user: str = "") -> None:
        self.line = f"cairnctl {user or members[0].as_root()} --endpoints={endpoints_of(members)} --command-timeout=60s"
        self.prefix = f"load-{next(NUMBERS)}/"
        self.acknowledged: set[str] = set()
        self.failures: list[str] = []
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        while not self.ends.wait(0.02):
            key = f"{self.prefix}{len(self.acknowledged) + len(self.failures)}"
            said = sh(f"{self.line} put {key} v", None)
            if said == "OK":
                self.acknowledged.add(key)
            else:
                self.failures.append(said)

    def end(self, failures_max: int = 0) -> None:
        count = len(self.acknowledged)
        until("more writes", lambda: len(self.acknowledged) > count)
        self.ends.set()
        self.thread.join()
        assert len(self.failures) <= failures_max, self.failures
        assert self.acknowledged <= set(sh(f"{self.line} get --prefix {self.prefix} --keys-only").split())
        print(f"{len(self.acknowledged)} writes, {len(self.failures)} failed")
