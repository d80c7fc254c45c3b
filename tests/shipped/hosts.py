# SPDX-License-Identifier: Apache-2.0
"""The machines of a life: each is a Debian with the package, a link, a wall clock, and a disk that can lose power.

Owns      them, their network, and /srv, which all of them share with this program.
Holds     a loss of power drops what no sync has written. It reaches only a loop device over the host's own image.
Never     runs a procedure: procedures.py does.
"""

import contextlib
import itertools
import json
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar

from support import sh, until
from systems import drop_in, make_strict, running

# These addresses are reserved for tests.
NETWORK = "198.18.0"
OWN_ADDRESS = f"{NETWORK}.254"
NUMBERS = itertools.count(1)
DISK_MIB = 4096
SHARED = Path("srv").absolute()
FAKETIME = "/usr/lib/libfaketimeMT.so.1"
CLOCK = (
    f"LD_PRELOAD={FAKETIME} FAKETIME_TIMESTAMP_FILE=/srv/clocks/{{}} FAKETIME_CACHE_DURATION=1 NO_FAKE_STAT=1"
    " FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0 FAKETIME_DISABLE_SHM=1"
)


def prepare(debian: str, package: str) -> None:
    """Makes the network, and the system that each disk begins with."""
    sh(f"ip link add lan up type bridge; ip address add {OWN_ADDRESS}/24 dev lan")
    sh("ip link add lab up type bridge")
    sh(f"mkdir -p base/root srv/clocks; chmod 777 srv; tar -xf {debian} -C base/root; cp {package} srv/cairn.deb")
    sh(f"cp /usr/lib/*/faketime/libfaketimeMT.so.1 base/root{FAKETIME}; cp {package} base/root/cairn.deb")
    sh("chroot base/root dpkg -i /cairn.deb; chroot base/root systemctl mask getty.target systemd-logind")
    make_strict("base")
    drop_in("base", "cairn", "clock", f"[Service]\nEnvironment={CLOCK.format('%H')}\n")
    drop_in("base", "cairn-backup", "bucket", "[Service]\nReadWritePaths=/srv\n")


class Host:
    all: ClassVar[list["Host"]] = []

    def __init__(self, number: int | None = None, original: "Host | None" = None) -> None:
        """A clone has the disk and the address of its `original`, and a network that only clones share."""
        number = number or next(NUMBERS)
        self.name = f"m{number}"
        self.address: str = original.address if original else f"{NETWORK}.{number}"
        self.home = Path(self.name).absolute()
        # This program sees the member's keys here, while the machine has power.
        self.pki = self.home / "root/var/lib/cairn-pki"
        self.power = contextlib.ExitStack()
        self.inside: Callable[[str], str] | None = None
        self.network = f"{self.home}/net"
        sh(f"mkdir -p {self.home}/{{disk,root}}; touch {self.network}; unshare --net={self.network} true")
        bridge = "lab" if original else "lan"
        sh(f"ip link add {self.name} master {bridge} up type veth peer name eth0 netns {self.network}")
        self.ip(f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up")
        if original:
            assert not original.inside, "a disk is copied only while its machine is off"
            sh(f"cp --sparse=always {original.home}/image {self.home}/image")
        else:
            sh(f"truncate -s {DISK_MIB}M {self.home}/image; mkfs.ext4 -q -E lazy_journal_init=1 {self.home}/image")
        Host.all.append(self)
        self.set_clock(0)
        self.switch_on()

    def ip(self, *commands: str) -> None:
        sh(f"nsenter --net={self.network} sh -ec {shlex.quote('; '.join(f'ip {words}' for words in commands))}")

    def switch_on(self) -> None:
        disk, root = self.home / "disk", self.home / "root"
        sh(f"mount -o loop,noinit_itable {self.home}/image {disk}; mkdir -p {disk}/{{upper,work}}")
        sh(f"mount -t overlay none -o lowerdir=base/root,upperdir={disk}/upper,workdir={disk}/work {root}")
        sh(f"mount --bind {SHARED} {root}/srv; echo {self.name} >{root}/etc/hostname")
        self.inside = self.power.enter_context(running(self.name, self.network))

    def cut_power(self) -> None:
        disk = self.home / "disk"
        device = sh(f"findmnt -no SOURCE --mountpoint {disk}")
        assert sh(f"losetup -nO BACK-FILE {device}") == f"{self.home}/image", "this is not the host's own disk"
        # The processes end first. A member that outlived its disk would report a damaged store.
        self.power.close()
        sh(f"xfs_io -x -c shutdown {disk}")
        self.inside = None
        sh(f"umount -R {self.home}/root")
        until("a free disk", lambda: sh(f"umount {disk}", None) == "")
        until("a free image", lambda: sh(f"losetup -j {self.home}/image") == "")

    def destroy(self) -> None:
        if self.inside:
            self.cut_power()
        sh(f"ip link delete {self.name}; umount {self.network}; rm -r {self.home}")

    def is_running(self) -> bool:
        """Returns whether the member runs, or systemd is about to start it."""
        return bool(self.inside) and set(self.run("systemctl show --value -p MainPID,Job cairn").split()) != {"0"}

    def kill_member(self) -> None:
        self.run("systemctl kill --signal=KILL cairn || true; systemctl stop cairn")

    def start_member(self) -> None:
        """Does not wait for a quorum."""
        self.run("systemctl reset-failed cairn || true; systemctl start --no-block cairn")

    def set_clock(self, offset_s: int) -> None:
        sh(f"cd srv/clocks; echo {offset_s:+} >new; mv new {self.name}")

    def renumber(self, number: int | None = None) -> None:
        old, self.address = self.address, f"{NETWORK}.{number or next(NUMBERS)}"
        self.ip(f"address delete {old}/24 dev eth0", f"address add {self.address}/24 dev eth0")

    def line(self, line: str) -> str:
        assert self.inside, f"{self.name} has no power"
        return self.inside(f"export HOME=/root {CLOCK.format(self.name)}; cd /srv; {line}")

    def run(self, line: str, status: int | None = 0) -> str:
        return sh(self.line(line), status)

    def ctl(self, line: str, status: int | None = 0) -> str:
        return self.run(f"cairnctl --command-timeout=60s {line}", status)

    def ask(self, line: str) -> Any:
        return json.loads(self.ctl(f"{line} 2>/dev/null", None) or "null")
