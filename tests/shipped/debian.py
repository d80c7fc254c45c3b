# SPDX-License-Identifier: Apache-2.0
"""Installs, runs, upgrades and removes the package on a fresh Debian with systemd.

Owns      that system, and a control group for it below this program's own.
Holds     the upgrade loses no acknowledged write, and keeps the operator's config file.
Never     lets that system reach a network.
"""

import os
import shlex
import signal
import sys
import tempfile
from pathlib import Path

from support import ROOT, says, sh, start, until

DEBIAN, OLDER, NEWER = sys.argv[1:]
WRITERS = 4
# The writes that must be acknowledged before the upgrade, and again after it.
WRITES_MIN = 100


def inside(line: str) -> str:
    return f"nsenter --target={init} --mount --pid --uts --ipc --cgroup bash -ec {shlex.quote(line)}"


def install() -> None:
    sh(inside("command -v cc gcc rustc cargo"), 1)
    typed = next(line for line in (ROOT / "README.md").read_text().splitlines() if "apt install" in line)
    sh(inside("cd /srv; " + typed.removeprefix("sudo ")))
    says(inside("systemctl is-enabled cairn; systemctl status cairn"), "active (running)")
    assert sh(inside("cairnctl put greeting hello; /usr/lib/cairn/bin/etcdctl get greeting")) == "OK\ngreeting\nhello"
    process = "/proc/$(systemctl show -P MainPID cairn)"
    says(inside(f"stat -c '%U %a' {process} /var/lib/cairn"), "cairn 555\ncairn 700")
    says(inside(f"cat {process}/status"), "NoNewPrivs:\t1\nSeccomp:\t2")
    says(inside(f"cat {process}/mountinfo"), " / ro,")
    says(inside("zcat /usr/share/man/man1/cairnctl.1.gz"), ".SS cairnctl lease grant")
    says(inside("cat /etc/cairn/cairn.yml"), "\nauto-compaction-retention: 8h")
    unit = "/usr/lib/systemd/system/cairn.service"
    print(sh(inside(f"systemd-analyze security --offline=true --threshold=20 {unit}")).splitlines()[-1])


def back_up() -> None:
    assert sh(inside("systemctl show -P ActiveState cairn-backup")) == "inactive"
    sh(inside("echo OPTIONS=--keep-for=1d >/etc/cairn/backup.env; systemctl start cairn-backup"))
    until("a backup", lambda: "saved a base" in sh(inside("journalctl -u cairn-backup")))


def restore() -> None:
    """The backup has run through the upgrade."""
    assert sh(inside("readlink /proc/$(systemctl show -P MainPID cairn-backup)/exe")) == "/usr/bin/cairnctl"
    sh(inside("cairnctl del greeting"))
    sh(inside("cairnctl backup verify /var/lib/cairn-backup"))
    sh(inside("cairnctl undo greeting --to=2 --from=/var/lib/cairn-backup --yes"))


def acknowledged() -> set[str]:
    return set(Path("load.log").read_text().split())


def upgrade() -> None:
    sh(inside("echo 'quota-backend-bytes: 3000000000' >>/etc/cairn/cairn.yml"))
    load = "until [ -e /enough ]; do key=load/$$/$((++n)); cairnctl put $key v &>/dev/null && echo $key; done"
    writers = [start(inside(load), "load") for _ in range(WRITERS)]
    until("writes before the upgrade", lambda: len(acknowledged()) >= WRITES_MIN)
    sh(inside("apt install /newer.deb"))
    count = len(acknowledged())
    until("writes after the upgrade", lambda: len(acknowledged()) >= count + WRITES_MIN)
    sh("touch root/enough")
    for writer in writers:
        writer.wait()
    assert sh(inside("readlink /proc/$(systemctl show -P MainPID cairn)/exe")) == "/usr/bin/cairn"
    says(inside("cairnctl endpoint status"), "3.0 GB")
    assert acknowledged() <= set(sh(inside("cairnctl get --prefix load/ --keys-only")).split())
    print(f"{len(acknowledged())} acknowledged writes outlived the upgrade")


def remove() -> None:
    sh(inside("apt remove -y cairn; test ! -e /usr/bin/cairn; test -e /etc/cairn/cairn.yml"))
    assert sh(inside("systemctl show -P ActiveState cairn")) == "inactive"
    sh(inside("rm /etc/cairn/backup.env; apt purge -y cairn; test ! -e /etc/cairn"))
    # The group may exist without the user.
    sh(inside("userdel cairn; groupadd --force --system cairn"))
    sh(inside("systemctl mask cairn; apt install /newer.deb"))
    assert sh(inside("systemctl show -P ActiveState cairn")) == "inactive"
    says(inside("systemctl unmask cairn; systemctl enable --now cairn; cairnctl get greeting"), "hello")


sh(f"mkdir root groups; tar -xf {DEBIAN} -C root; cp {OLDER} root/srv; cp {NEWER} root/newer.deb")
sh("mount -t cgroup2 none groups")
os.environ["ETCDCTL_COMMAND_TIMEOUT"] = "60s"
group = tempfile.mkdtemp(prefix="cairn-", dir="groups" + sh("sed -n s/^0:://p /proc/self/cgroup"))
boot = f"unshare --cgroup --pid --mount --uts --ipc --fork --kill-child sh {ROOT}/tests/shipped/boot.sh"
system = start(f"sh -c 'echo 0 >{group}/cgroup.procs && exec {boot}'", "boot")
try:
    until("its first process", lambda: sh(f"pgrep -P {system.pid} systemd", None))
    init = int(sh(f"pgrep -P {system.pid}"))
    until("systemd", lambda: sh(inside("systemctl is-active multi-user.target"), None) == "active")
    install()
    back_up()
    upgrade()
    restore()
    remove()
finally:
    system.send_signal(signal.SIGKILL)
    until("its end", lambda: "populated 0" in Path(group, "cgroup.events").read_text())
    sh(f"find {group} -type d -delete")
