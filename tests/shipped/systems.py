# SPDX-License-Identifier: Apache-2.0
"""Boots a fresh Debian with systemd.

Owns      that system, and a control group for it below this program's own.
Holds     a system call that a unit's filter forbids kills the service there, and fails the test.
Never     lets it reach a network beyond this program's namespaces.
"""

import contextlib
import shlex
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from support import ROOT, sh, start, until

# The shipped units answer a forbidden call with EPERM, which a program may hide. Without that setting it is killed.
STRICT = "[Service]\nSystemCallErrorNumber=\n"
KILLED = "status=31/SYS"

sh("mkdir groups; mount -t cgroup2 none groups")


def drop_in(home: str, unit: str, name: str, text: str) -> Path:
    """Adds settings to a unit of the system in `home`. Returns their file."""
    file = Path(home, f"root/etc/systemd/system/{unit}.service.d/{name}.conf")
    file.parent.mkdir(exist_ok=True)
    file.write_text(text)
    return file


def make_strict(home: str) -> None:
    for unit in "cairn", "cairn-backup":
        drop_in(home, unit, "strict", STRICT)


@contextlib.contextmanager
def running(home: str, network: str = "") -> Iterator[Callable[[str], str]]:
    """Boots `home`/root, and kills it at the end. Yields what turns a line into one that runs there."""
    group = tempfile.mkdtemp(prefix="cairn-", dir="groups" + sh("sed -n s/^0:://p /proc/self/cgroup"))
    # It becomes /sys/fs/cgroup there, which every user may read.
    Path(group).chmod(0o755)
    boot = f"unshare --cgroup --pid --mount --uts --ipc --fork --kill-child sh {ROOT}/tests/shipped/boot.sh"
    enter = f"nsenter --net={network}" if network else ""
    system = start(f"sh -c 'echo 0 >{group}/cgroup.procs && cd {home} && exec {enter} {boot}'", "boot")
    try:
        until("its first process", lambda: sh(f"pgrep -P {system.pid} systemd", None))
        init = int(sh(f"pgrep -P {system.pid}"))

        def inside(line: str) -> str:
            return f"nsenter --target={init} --mount --pid --uts --ipc --cgroup --net bash -ec {shlex.quote(line)}"

        until("systemd", lambda: sh(inside("systemctl is-active basic.target"), None) == "active")
        yield inside
    finally:
        system.kill()
        system.wait()
        until("its end", lambda: "populated 0" in Path(group, "cgroup.events").read_text())
        sh(f"find {group} -type d -delete")


@contextlib.contextmanager
def booted(archive: str, home: str, network: str = "") -> Iterator[Callable[[str], str]]:
    """Unpacks to `home`/root, and runs that system. `network` is a file of a namespace."""
    sh(f"mkdir -p {home}/root; tar -xf {archive} -C {home}/root")
    make_strict(home)
    with running(home, network) as inside:
        until("systemd", lambda: sh(inside("systemctl is-active multi-user.target"), None) == "active")
        yield inside
        journal = sh(inside("journalctl --sync; journalctl _PID=1"))
        assert "Started cairn.service" in journal and KILLED not in journal, journal
