# SPDX-License-Identifier: Apache-2.0
"""Installs, runs, upgrades and removes the package on a fresh Debian with systemd.

Holds     the upgrade loses no acknowledged write, and keeps the operator's config file.
Never     lets that system reach a network.
"""

import os
import sys
from pathlib import Path

from support import ROOT, says, sh, start, until
from systems import booted

DEBIAN, OLDER, NEWER = sys.argv[1:]
WRITERS = 4
# The writes that must be acknowledged before the upgrade, and again after it.
WRITES_MIN = 100


def check_restrictions(unit: str, state_dir: str) -> None:
    """systemd leaves out restrictions without a word where it lacks the rights for them."""
    pid = sh(inside(f"systemctl show -P MainPID {unit}"))
    says(inside(f"cat /proc/{pid}/status"), "CapBnd:\t0000000000000000\n")
    says(inside(f"cat /proc/{pid}/status"), "NoNewPrivs:\t1\nSeccomp:\t2")
    # Even root cannot write among the service's mounts, except in the service's own directory.
    in_service = f"nsenter --target={pid} --mount"
    for path in "/etc/cairn", "/usr/bin", "/var/lib", "/sys/fs/cgroup":
        says(inside(f"{in_service} mkdir {path}/probe"), "Read-only file system", 1)
    sh(inside(f"{in_service} mkdir {state_dir}/probe; rmdir {state_dir}/probe"))
    sh(inside(f"touch /tmp/probe /home/probe; {in_service} test ! -e /tmp/probe -a ! -e /home/probe"))


def assert_not_started() -> None:
    assert sh(inside("systemctl show -P ActiveState cairn")) == "inactive"
    assert sh(inside("systemctl is-enabled cairn"), 1) == "disabled"


def install() -> None:
    sh(inside("command -v cc gcc rustc cargo"), 1)
    readme = (ROOT / "README.md").read_text().splitlines()
    typed = next(line for line in readme if "apt install" in line)
    sh(inside("cd /srv; " + typed.removeprefix("sudo ")))
    assert_not_started()
    sh(inside(next(line for line in readme if "systemctl enable" in line).removeprefix("sudo ")))
    says(inside("systemctl is-enabled cairn; systemctl status cairn"), "active (running)")
    assert sh(inside("cairnctl put greeting hello; /usr/lib/cairn/bin/etcdctl get greeting")) == "OK\ngreeting\nhello"
    process = "/proc/$(systemctl show -P MainPID cairn)"
    says(inside(f"stat -c '%U %a' {process} /var/lib/cairn"), "cairn 555\ncairn 700")
    check_restrictions("cairn", "/var/lib/cairn")
    says(inside("zcat /usr/share/man/man1/cairnctl.1.gz"), ".SS cairnctl lease grant")
    says(inside("cat /etc/cairn/cairn.yml"), "\nauto-compaction-retention: 8h")
    unit = "/usr/lib/systemd/system/cairn.service"
    print(sh(inside(f"systemd-analyze security --offline=true --threshold=20 {unit}")).splitlines()[-1])


def back_up() -> None:
    assert sh(inside("systemctl show -P ActiveState cairn-backup")) == "inactive"
    sh(inside("echo OPTIONS=--keep-for=1d >/etc/cairn/backup.env; systemctl start cairn-backup"))
    until("a backup", lambda: "saved a base" in sh(inside("journalctl -u cairn-backup")))
    check_restrictions("cairn-backup", "/var/lib/cairn-backup")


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
    assert sh(inside("systemctl is-enabled cairn")) == "enabled"
    says(inside("cairnctl endpoint status"), "3.0 GB")
    assert acknowledged() <= set(sh(inside("cairnctl get --prefix load/ --keys-only")).split())
    check_restrictions("cairn", "/var/lib/cairn")
    print(f"{len(acknowledged())} acknowledged writes outlived the upgrade")


def remove() -> None:
    sh(inside("apt remove -y cairn; test ! -e /usr/bin/cairn; test -e /etc/cairn/cairn.yml"))
    assert sh(inside("systemctl show -P ActiveState cairn")) == "inactive"
    sh(inside("rm /etc/cairn/backup.env; apt purge -y cairn; test ! -e /etc/cairn"))
    # The group may exist without the user.
    sh(inside("userdel cairn; groupadd --force --system cairn"))
    sh(inside("apt install /newer.deb"))
    assert_not_started()
    # An upgrade runs the same scripts as this.
    sh(inside("dpkg -i /newer.deb"))
    assert_not_started()
    says(inside("systemctl enable --now cairn; cairnctl get greeting"), "hello")


def secure_in_place() -> None:
    settings, cluster = sh(inside("cat /etc/cairn/cairn.yml")), sh(inside("cairnctl member list"))
    token = sh(inside("cairn init --dir=/tmp/other --address=127.0.0.2 | grep -o cairn1-.*; rm -r ~/.config"))
    for line in "init --address=127.0.0.1", f"join 127.0.0.2 --token={token.split()[-1]}":
        says(inside(f"cairn {line}"), "keys. Nothing was changed", 1)
    assert sh(inside("cat /etc/cairn/cairn.yml")) == settings and sh(inside("cairnctl member list")) == cluster
    sh(inside("cairn init --address=127.0.0.1 --keep-data; systemctl restart cairn"))
    says(inside("cairnctl get greeting; cairnctl auth status"), "hello\nAuthentication Status: true")
    says(inside("cairnctl member list"), cluster.split(",")[0])
    says(inside("cairnctl member list"), "https://127.0.0.1:2380")
    sh(inside("cairnctl --endpoints=http://127.0.0.1:2379 --command-timeout=1s get greeting"), 1)
    assert sh(inside("cat /etc/cairn/cairn.yml.before")) == settings
    says(inside("cat /etc/cairn/cairn.yml"), "enable-console: true")


os.environ["ETCDCTL_COMMAND_TIMEOUT"] = "60s"
with booted(DEBIAN, ".") as inside:
    sh(f"cp {OLDER} root/srv; cp {NEWER} root/newer.deb")
    install()
    back_up()
    upgrade()
    restore()
    remove()
    secure_in_place()
