# SPDX-License-Identifier: Apache-2.0
"""Boots a fresh Debian with systemd.

Owns      that system, and a control group for it below this program's own.
Never     lets it reach a network beyond this program's namespaces.
"""

import contextlib
import shlex
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from support import ROOT, sh, start, until

sh("mkdir groups; mount -t cgroup2 none groups")


@contextlib.contextmanager
def booted(archive: str, home: str, network: str = "") -> Iterator[Callable[[str], str]]:
    """Unpacks to `home`/root. Yields what turns a line into one that runs there. `network` is a file of a namespace."""
    sh(f"mkdir -p {home}/root; tar -xf {archive} -C {home}/root")
    group = tempfile.mkdtemp(prefix="cairn-", dir="groups" + sh("sed -n s/^0:://p /proc/self/cgroup"))
    boot = f"unshare --cgroup --pid --mount --uts --ipc --fork --kill-child sh {ROOT}/tests/shipped/boot.sh"
    enter = f"nsenter --net={network}" if network else ""
    system = start(f"sh -c 'echo 0 >{group}/cgroup.procs && cd {home} && exec {enter} {boot}'", "boot")
    try:
        until("its first process", lambda: sh(f"pgrep -P {system.pid} systemd", None))
        init = int(sh(f"pgrep -P {system.pid}"))

        def inside(line: str) -> str:
            return f"nsenter --target={init} --mount --pid --uts --ipc --cgroup --net bash -ec {shlex.quote(line)}"

        until("systemd", lambda: sh(inside("systemctl is-active multi-user.target"), None) == "active")
        yield inside
    finally:
        system.kill()
        until("its end", lambda: "populated 0" in Path(group, "cgroup.events").read_text())
        sh(f"find {group} -type d -delete")
