# SPDX-License-Identifier: Apache-2.0
"""Uses the member of the package under its unit, with its data on btrfs: the tutorial, a cold list and a full disk.

Holds     the cold list is judged by its waits for the disk, against a control without `mincore`.
Never     upgrades or removes the package: debian.py does.
"""

import base64
import json
import os
import random
import sys
import urllib.request
from pathlib import Path

from support import ROOT, says, sh, until
from systems import KILLED, booted, drop_in
from typist import Console

DEBIAN, PACKAGE, VOLUME = sys.argv[1:]
TUTORIAL_COMMANDS_MIN = 28
COLD_KEYS = 3000
COLD_VALUE_BYTES = 4000
TXN_PUTS = 100
# Without read-ahead a list waits for each page. With it, it must wait this many times less often.
READ_AHEAD_GAIN_MIN = 5
# The room that the member still has on a full disk takes fewer of the puts that follow.
PUTS_MAX = 1000


def check_protections() -> None:
    # A busy machine may have a slow disk, and then the status is not 0.
    member = json.loads(sh(inside("cairnctl status --json"), None))["cluster"]["members"][0]
    assert not member["missing_protections"], member["missing_protections"]


def tutorial() -> None:
    page = (ROOT / "docs/tutorial.md").read_text()
    path_line = next(line for line in page.splitlines() if "# with the Debian package" in line)
    sh(inside("cairnctl put greeting hello"))
    console = Console(inside("cd /srv; exec bash"), Path("root/srv"))
    console.send(path_line)
    console.type_page("docs/tutorial.md", TUTORIAL_COMMANDS_MIN)
    console.close()


def write_scattered() -> None:
    """Neighbouring keys get distant pages, so the order of the file does not help a list."""

    def put(number: int) -> object:
        key, value = f"/cold/{number:05}".encode(), os.urandom(COLD_VALUE_BYTES)
        return {"request_put": {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}}

    numbers = random.Random(1).sample(range(COLD_KEYS), COLD_KEYS)
    for first in range(0, COLD_KEYS, TXN_PUTS):
        txn = json.dumps({"success": [put(number) for number in numbers[first : first + TXN_PUTS]]})
        urllib.request.urlopen("http://127.0.0.1:2379/v3/kv/txn", txn.encode(), timeout=60).read()


def cold_list() -> int:
    """Returns how often the member has waited for a page of its store."""
    sh(inside("systemctl daemon-reload; systemctl restart cairn"))
    with open(f"{VOLUME}/member/engine.db", "rb") as store:
        os.fsync(store)
        os.posix_fadvise(store.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    major_faults = inside("cut -d' ' -f12 /proc/$(systemctl show -P MainPID cairn)/stat")
    before = int(sh(major_faults))
    assert int(sh(inside("cairnctl get --prefix /cold/ -w protobuf | wc -c"))) > COLD_KEYS * COLD_VALUE_BYTES
    return int(sh(major_faults)) - before


def compare_cold_lists() -> None:
    write_scattered()
    waits = cold_list()
    check_protections()
    # That leaves `@system-service` with the action that kills, as in a hardened unit of etcd.
    control = drop_in(".", "cairn", "without-mincore", "[Service]\nSystemCallFilter=~mincore\n")
    control_waits = cold_list()
    print(f"a cold list of {COLD_KEYS} keys waited {waits} times for the disk, and {control_waits} without mincore")
    assert waits * READ_AHEAD_GAIN_MIN < control_waits
    says(inside("cairnctl doctor"), "a protection cannot work on default: mincore.", 8)
    assert sh(inside("journalctl --sync; journalctl -u cairn")).count('"protection":"mincore"') == 1

    # This is the control for the claim of `booted` that a forbidden call kills the service.
    control.write_text("[Service]\nSystemCallFilter=~fdatasync\nRestart=no\n")
    sh(inside("systemctl daemon-reload; systemctl restart cairn"), None)
    until("a forbidden call", lambda: KILLED in sh(inside("journalctl _PID=1")))
    control.unlink()
    sh(inside("journalctl --rotate; journalctl --vacuum-time=1us; systemctl daemon-reload; systemctl start cairn"))


def full_disk() -> None:
    pid = sh(inside("systemctl show -P MainPID cairn"))
    # btrfs finds a little more room after each commit.
    for number, block in enumerate(["1M", "4k", "4k"]):
        says(f"dd if=/dev/zero of={VOLUME}/filler-{number} bs={block}", "No space left", 1)
        sh(f"sync -f {VOLUME}")
    put = "head -c 100000 /dev/zero | cairnctl put /more/$n >/dev/null"
    says(inside(f"for n in $(seq {PUTS_MAX}); do {put}; done"), "database space exceeded", 1)
    says(inside("cairnctl doctor"), "the disk of default is full", 9)
    assert sh(inside("cairnctl get greeting --print-value-only")) == "good evening"
    assert sh(inside("cairnctl del --prefix /cold/")) == str(COLD_KEYS)
    revision = json.loads(sh(inside("cairnctl get greeting -w json")))["header"]["revision"]
    sh(inside(f"cairnctl compaction {revision}; cairnctl defrag"))
    sh(f"rm {VOLUME}/filler-*; sync -f {VOLUME}")
    until("a put", lambda: sh(inside("cairnctl put greeting again"), None) == "OK")
    assert sh(inside("systemctl show -P MainPID cairn")) == pid, "the member has not stopped"
    print("on a full btrfs the member refused puts, and went on reading, deleting and compacting")


os.environ["ETCDCTL_COMMAND_TIMEOUT"] = "60s"
sh(f"mkdir -p root/var/lib/cairn; mount --bind {VOLUME} root/var/lib/cairn")
with booted(DEBIAN, ".") as inside:
    sh(f"cp {PACKAGE} root/cairn.deb")
    sh(inside("apt install /cairn.deb; systemctl enable --now cairn"))
    tutorial()
    compare_cold_lists()
    full_disk()
    check_protections()
