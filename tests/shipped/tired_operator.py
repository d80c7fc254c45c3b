# SPDX-License-Identifier: Apache-2.0
"""An operator who follows docs/recovery.md, and slips.

Owns      the machines of one life, the slips with which a command is typed, and the commands that procedures share.
Holds     every choice comes from the seed. An interruption follows a drawn line of output, so it hits short steps too.
Never     judges an outcome: witness.py does.
"""

import json
import random
import signal
import subprocess
import time
from collections.abc import Callable
from typing import Any

from machines import Machine, endpoints_of
from support import sh, start, until
from witness import APP, Witness, served_cluster

MEMBERS = 3
SLIPS = ["none", "interrupted", "interrupted", "repeated"]
# `init` and `join` begin each of their steps with one of these words.
PROGRESS = ("Reading", "Using", "Making", "These", "Moved", "Asking", "Comparing", "Adding", "Starting", "Turning")
PROGRESS_LINES_MAX = 5
INTERRUPTION_DELAYS_S = [0, 0, 0.002, 0.01, 0.05]


def note(event: str) -> None:
    """tests/tests/shipped.rs counts these lines, to show what the lives have reached."""
    print(f"  * {event}")


def run(line: str) -> tuple[int, str]:
    command = begin(line)
    said = command.communicate()[0].decode()
    record(line, said, command.returncode)
    return command.returncode, said


def interrupt(line: str, is_due: Callable[[str], bool], delay_s: float = 0, number: int = signal.SIGKILL) -> str:
    """Signals a command after the line of its output for which `is_due` holds. Returns all that it printed."""
    command = begin(line)
    assert command.stdout
    said = ""
    for printed in map(bytes.decode, command.stdout):
        said += printed
        if is_due(printed):
            time.sleep(delay_s)
            command.send_signal(number)
            break
    said += command.stdout.read().decode()
    record(line, said, command.wait())
    if command.returncode < 0:
        note("a command is interrupted")
    return said


def begin(line: str) -> "subprocess.Popen[bytes]":
    return subprocess.Popen(["bash", "-c", f"exec {line} 2>&1"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)


def record(line: str, said: str, status: int) -> None:
    """Prints the command without its usual flags, and keeps its output for the report of a failure."""
    hidden = ("env", "HOME=", "--dir", "--address", "--token", "--identity", "--cacert", "--cert", "--key", "--command")
    print(f"    $ {' '.join(word for word in line.split() if not word.startswith(hidden))}: {status}")
    with open("terminal.log", "a") as terminal:
        print(f"$ {line}\n{said}exit code {status}", file=terminal)


class Operator:
    def __init__(self, rng: random.Random, recipient: str, identity: str) -> None:
        self.rng = rng
        self.recipient = recipient
        self.from_backup = f"--from backup --identity-file={identity}"
        self.witness = Witness()
        self.production = [Machine().init()]
        # The stopped members of each cluster that a recovery has replaced.
        self.lost: list[list[Machine]] = []
        self.staging: Machine | None = None
        self.backup: tuple[Machine, subprocess.Popen[bytes]] | None = None
        self.production[0].add_user("app")
        self.fill_up()

    def any(self) -> Machine:
        return self.rng.choice(self.production)

    def ctl_line(self, words: str) -> str:
        flags = f"{self.any().as_root()} --endpoints={endpoints_of(self.production)} --command-timeout=60s"
        return f"cairnctl {flags} {words}"

    def type(self, line: str, between: Callable[[], None] = lambda: None) -> tuple[int, str]:
        """Types a command with a slip. Returns the best exit code, and all that was printed."""
        slip = self.rng.choice(SLIPS)
        said = ""
        if slip == "interrupted":
            lines = iter(range(self.rng.randrange(PROGRESS_LINES_MAX), -1, -1))

            def is_due(printed: str) -> bool:
                is_step = printed.startswith(PROGRESS) or line.startswith("cairnctl")
                return is_step and next(lines) == 0

            delay_s = self.rng.choice(INTERRUPTION_DELAYS_S)
            said = interrupt(line, is_due, delay_s, self.rng.choice([signal.SIGINT, signal.SIGKILL]))
            between()
        status, more = run(line)
        said += more
        if slip == "repeated":
            note("a command is repeated")
            second_status, more = run(line)
            status = min(status, second_status)
            said += f"\n{more}"
        return status, said

    def join(self, machine: Machine) -> None:
        status, said = self.type(machine.join_line(self.any()))
        assert status == 0, said
        self.production.append(machine)
        if self.witness.check_old_store(machine, said):
            note("join warns of writes in an old store")

    def fill_up(self) -> None:
        while len(self.production) < MEMBERS:
            self.join(Machine())

    def remove(self, member: Machine) -> None:
        self.witness.revoke(f"{member.dir}/pki/root")
        self.witness.held.pop(member, None)
        self.production.remove(member)
        other = self.any()

        def is_removed() -> bool:
            other.ctl(f"member remove {member.name}", None)
            time.sleep(0.4)
            return member.name not in other.ctl("member list", None).replace(",", " ").split()

        until("the removal", is_removed)

    def empty(self, machine: Machine) -> None:
        note("a data directory is emptied")
        machine.power_off()
        sh(f"rm -rf {machine.dir}/data/*")
        self.witness.held.pop(machine, None)

    def give_up_production(self) -> list[Machine]:
        """All machines lose power, and their keys must not work in the next cluster."""
        self.stop_backup()
        for member in self.production:
            member.power_off()
            self.witness.revoke(f"{member.dir}/pki/root")
        return list(self.production)

    def take_as_production(self, founder: Machine, old: list[Machine], said: str) -> None:
        assert founder.is_running(), said
        self.production = [founder]
        self.lost.append([machine for machine in old if machine is not founder])
        if self.witness.accept_printed_loss(founder, said):
            note("a recovery prints its loss")
        self.witness.check_writes([founder])
        self.fill_up()

    def start_backup(self, member: Machine) -> "subprocess.Popen[bytes]":
        flags = f"--continuous --interval=300ms --with-authority --recipient={self.recipient}"
        return start(f"cairnctl {member.as_root()} --endpoints={member.address}:2379 backup backup {flags}", "backup")

    def stop_backup(self) -> None:
        if self.backup:
            self.backup[1].kill()
            self.backup[1].wait()
        self.backup = None

    def wait_for_backup(self) -> str:
        """Waits until the backup has all that has happened so far. Returns the flags that restore its timeline."""
        if not self.backup or self.backup[0] not in self.production or self.backup[1].poll() is not None:
            self.stop_backup()
            member = self.any()
            self.backup = member, self.start_backup(member)
        revision = self.witness.write(self.production).revision
        return f"{self.from_backup} --line={wait_for_timeline(self.any(), revision)}"

    def certificates(self) -> Any:
        return json.loads(self.any().ctl("certificate list --json"))

    def renew_app(self) -> None:
        sh(self.ctl_line("user add app --with-certificate"))

    def check(self) -> None:
        self.witness.write(self.production)
        self.witness.check_writes(self.production)
        self.witness.check_keys(self.any())
        assert len({served_cluster(member, APP) for member in self.production} - {None}) <= 1, "production has split"
        assert self.any().voters() == sorted(member.name for member in self.production)


def wait_for_timeline(member: Machine, revision: int) -> str:
    """Returns the timeline of this member's cluster, once it can restore the revision."""
    cluster_id = json.loads(member.ctl("get k -w json"))["header"]["cluster_id"]
    found: list[str] = []

    def is_saved() -> bool:
        time.sleep(0.2)
        listed = sh("cairnctl backup list backup --json 2>/dev/null", None)
        for line in json.loads(listed)["lines"] if listed else []:
            is_own = int(line["line"].split(".")[0], 16) == cluster_id
            if is_own and any(span["to_revision"] >= revision for span in line["spans"]):
                found.append(line["line"])
        return bool(found)

    until("the backup", is_saved)
    return found[0]
