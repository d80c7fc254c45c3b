# SPDX-License-Identifier: Apache-2.0
"""The cluster of a life, and its operator, who follows the manual and slips.

Owns      the machines of one life, the slips with which a command is typed, and the commands that procedures share.
Holds     every choice comes from the seed. An interruption follows a drawn line of output, so it hits short steps too.
Never     chooses a procedure or a trouble, or judges an outcome: life.py and witness.py do.
"""

import contextlib
import itertools
import json
import os
import random
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable
from typing import Any

from hosts import Host
from support import sh, until
from witness import Witness, Write, check_findings, check_one_cluster

MEMBERS = 3
SLIPS = ["none", "none", "interrupted", "interrupted", "killed", "repeated"]
# `init` and `join` begin each of their steps with one of these words.
PROGRESS = ("Reading", "Using", "Making", "These", "Moved", "Asking", "Comparing", "Adding", "Starting", "Turning")
LOSSES = re.compile(r"To accept the loss.*, run:\n.* --accept-loss (\S+)$", re.MULTILINE)
PROGRESS_LINES_MAX = 5
INTERRUPTION_DELAYS_S = [0, 0, 0.002, 0.01, 0.05]
INTERRUPTION_S_MAX = 0.8
USUAL_FLAGS = re.compile(r" --(token|identity-file|command-timeout)[ =]\S+")


def flags_of(certs: str) -> str:
    return f"--cacert=srv/{certs}/ca.pem --cert=srv/{certs}/client.pem --key=srv/{certs}/client.key"


def note(event: str) -> None:
    """tests/tests/shipped.rs counts these lines, to show what the lives have reached."""
    print(f"  * {event}")


class Command:
    """A line that runs on a machine. Its output is kept for the report of a failure."""

    def __init__(self, host: Host, line: str) -> None:
        self.host, self.line = host, line
        self.said = ""
        words = shlex.split(host.line(f"exec {line} 2>&1"))
        self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)

    def finish(self) -> tuple[int, str]:
        assert self.process.stdout
        self.said += self.process.stdout.read()
        status = self.process.wait()
        print(f"    {self.host.name}$ {USUAL_FLAGS.sub('', self.line)}: {status}")
        with open("terminal.log", "a") as terminal:
            print(f"{self.host.name}$ {self.line}\n{self.said}exit code {status}", file=terminal)
        if status < 0:
            note("a command is interrupted")
        return status, self.said

    def interrupt(self, is_due: Callable[[str], bool], delay_s: float = 0, number: int = signal.SIGKILL) -> str:
        """Signals the command after the line of its output for which `is_due` holds. Returns all that it printed."""
        assert self.process.stdout
        # The signal goes to the child of nsenter. Without its parent, nobody would reap that child.
        children = ""
        while not children and self.process.poll() is None:
            children = sh(f"pgrep -P {self.process.pid}", None)
        for printed in self.process.stdout:
            self.said += printed
            if children and is_due(printed):
                time.sleep(delay_s)
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(children), number)
                break
        return self.finish()[1]


def run(host: Host, line: str) -> tuple[int, str]:
    return Command(host, line).finish()


def run_accepting(host: Host, line: str) -> tuple[int, str]:
    """Repeats a refused restore with the losses that it has printed, except that of a source which still runs."""
    status, said = run(host, line)
    names = LOSSES.search(said)
    if status == 0 or not names or "running-source" in names[1]:
        return status, said
    note("a loss is accepted")
    return run_accepting(host, f"{line} --accept-loss {names[1]}")


class Cluster:
    def __init__(self, rng: random.Random, recipient: str, etcd: str) -> None:
        self.rng, self.recipient, self.etcd = rng, recipient, etcd
        self.names = itertools.count(1)
        self.trouble = "none"
        self.witness = Witness()
        self.backup: tuple[Host, str] | None = None
        # The writes between two steps. A restore to one of them brings back no half of a procedure.
        self.restore_points: list[Write] = []
        # Lines with what they must print.
        self.lasting: dict[str, str] = {}
        self.is_rotating = False
        # The machines of each cluster that a recovery has replaced. They have no power.
        self.lost: list[list[Host]] = []
        self.staging: Host | None = None
        self.hosts = [Host()]
        self.hosts[0].run("cairn init")
        self.fill_up()
        self.add_user("app")
        self.witness.start_load()

    def any(self) -> Host:
        return self.rng.choice(self.hosts)

    def target(self) -> str:
        return f"{flags_of('app.certs')} --endpoints={','.join(f'{host.address}:2379' for host in self.hosts)}"

    def set_hosts(self, hosts: list[Host]) -> None:
        """Also gives the load these endpoints, so that it never writes to a machine that has left."""
        with self.witness.is_writing:
            self.hosts = hosts
            self.witness.target = self.target() if hosts else ""

    def type(self, host: Host, line: str, between: Callable[[], None] = lambda: None) -> tuple[int, str]:
        """Types a command that continues after an interruption. Returns the best exit code, and all its output."""
        slip = self.rng.choice(SLIPS)
        after_s = self.rng.uniform(0.05, INTERRUPTION_S_MAX)
        said = ""
        if self.trouble == "power-midway":
            command = Command(host, line)
            time.sleep(after_s)
            host.cut_power()
            _, said = command.finish()
            host.switch_on()
        elif slip == "killed":
            _, said = run(host, f"timeout -s KILL {after_s:.2f} {line}")
        elif slip == "interrupted":
            lines = iter(range(self.rng.randrange(PROGRESS_LINES_MAX), -1, -1))

            def is_due(printed: str) -> bool:
                is_step = printed.startswith(PROGRESS) or line.startswith("cairnctl")
                return is_step and next(lines) == 0

            delay_s = self.rng.choice(INTERRUPTION_DELAYS_S)
            said = Command(host, line).interrupt(is_due, delay_s, self.rng.choice([signal.SIGINT, signal.SIGKILL]))
            between()
        status, more = run_accepting(host, line)
        said += more
        if slip == "repeated":
            note("a command is repeated")
            second_status, more = run(host, line)
            status = min(status, second_status)
            said += f"\n{more}"
        return status, said

    def join_line(self, member: Host) -> str:
        return member.run("cairn token").splitlines()[-1].strip().removeprefix("sudo ")

    def try_join(self, host: Host, flags: str = "") -> tuple[int, str]:
        member = self.rng.choice([other for other in self.hosts if other is not host])
        status, said = self.type(host, f"{self.join_line(member)} {flags}")
        if status == 0 and host not in self.hosts:
            self.hosts.append(host)
        if status == 0 and self.witness.check_old_store(host, said):
            note("join warns of writes in an old store")
        return status, said

    def join(self, host: Host, flags: str = "") -> None:
        status, said = self.try_join(host, flags)
        assert status == 0, said

    def fill_up(self) -> None:
        while len(self.hosts) < MEMBERS:
            self.join(Host())

    def add_user(self, name: str) -> None:
        self.any().ctl(f"user add {name} --with-certificate")
        self.any().ctl(f"user grant-role {name} root")

    def certificates(self) -> Any:
        return json.loads(self.any().ctl("certificate list --json"))

    def empty(self, host: Host) -> None:
        note("a data directory is emptied")
        host.kill_member()
        host.run("rm -rf /var/lib/cairn/*; sync -f /var/lib")
        self.witness.held.pop(host, None)

    def give_up_production(self, kept: Host | None) -> list[Host]:
        """All machines but one lose power, and are returned. No machine's key may work in the next cluster."""
        for host in self.hosts:
            self.witness.revoke(f"{host.pki}/root")
        lost = [host for host in self.hosts if host is not kept]
        for host in lost:
            host.cut_power()
        self.set_hosts([kept] if kept else [])
        return lost

    def take_as_production(self, founder: Host, said: str, kept: Write) -> None:
        """`said` is the output of the recovery, which must keep all writes up to `kept`."""
        assert founder.is_running(), said
        self.set_hosts([founder])
        if self.witness.accept_printed_loss(founder, said, kept):
            note("a recovery prints its loss")
        self.witness.check_writes([founder])

    def finish_recovery(self) -> None:
        """The backup keeps its bucket, which then has several timelines."""
        self.fill_up()
        if self.backup:
            self.start_backup(self.any(), self.backup[1])

    def run_backup(self, host: Host, bucket: str) -> None:
        lines = [f"TARGET={bucket}", f"OPTIONS=--recipient={self.recipient} --with-authority"]
        lines += [f"ETCDCTL_ENDPOINTS=https://{host.address}:2379", "ETCDCTL_CACERT=/var/lib/cairn-pki/ca.pem"]
        lines += ["ETCDCTL_CERT=/var/lib/cairn-pki/root.pem", "ETCDCTL_KEY=/var/lib/cairn-pki/root.key"]
        host.run(f"printf '%s\\n' {shlex.join(lines)} >/etc/cairn/backup.env")
        host.run(
            f"install -d -o cairn {bucket}; systemctl enable cairn-backup; systemctl restart cairn-backup; sync -f /etc"
        )

    def stop_backup(self, host: Host) -> None:
        host.run("systemctl disable --now cairn-backup; sync -f /etc")

    def start_backup(self, host: Host, bucket: str = "") -> None:
        """Moves production's backup to this machine, and by default to a new bucket."""
        if self.backup and self.backup[0] in self.hosts:
            self.stop_backup(self.backup[0])
            # Without `--forget`, `doctor` warns 30 s later that the old target is behind.
            self.backup[0].ctl("backup --forget")
        self.backup = host, bucket or f"/srv/bucket-{next(self.names)}"
        self.run_backup(*self.backup)
        if bucket:
            self.wait_for_backup()
        else:
            verify = f"backup verify {self.backup[1]} --identity-file=age.key"
            until("the first base", lambda: "restores with" in host.ctl(verify, None))

    def wait_for_backup(self) -> str:
        """Waits until the backup has all that has happened so far. Returns the flags that restore its timeline."""
        if not self.backup:
            self.start_backup(self.any())
        assert self.backup
        self.restore_points.append(self.witness.write(self.hosts))
        revision = self.restore_points[-1].revision
        host = self.any()

        def is_reported() -> bool:
            members = host.ask("status --json")["cluster"]["members"]
            return any(member["backup"] and member["backup"]["revision"] >= revision for member in members)

        until("the report of the backup", is_reported)
        return f"{self.from_backup()} --line={self.wait_for_timeline(host, revision)}"

    def from_backup(self) -> str:
        assert self.backup
        return f"--from {self.backup[1]} --identity-file age.key"

    def timelines(self) -> list[Any]:
        assert self.backup
        listed = sh(f"cairnctl backup list .{self.backup[1]} --json 2>/dev/null", None)
        return list(json.loads(listed)["lines"]) if listed else []

    def wait_for_timeline(self, member: Host, revision: int) -> str:
        """Returns the timeline of this member's cluster, once it can restore the revision."""
        cluster_id = member.ask("get k -w json")["header"]["cluster_id"]
        found: list[str] = []

        def is_saved() -> bool:
            for line in self.timelines():
                is_own = int(line["line"].split(".")[0], 16) == cluster_id
                if is_own and any(span["to_revision"] >= revision for span in line["spans"]):
                    found.append(line["line"])
            return bool(found)

        until("the backup", is_saved)
        return found[0]

    def expect(self, *wanted: str, also: tuple[str, ...] = ()) -> dict[str, Any]:
        """Waits until `doctor` finds exactly these troubles, and perhaps those in `also`. Returns them by their ids."""
        if self.is_rotating:
            also += ("rotation-unfinished",)
        return check_findings(self.rng.choice([host for host in self.hosts if host.inside]), wanted, also)

    def follow(self, finding: Any) -> None:
        """Runs the first command of the advice as it is printed."""
        command = re.findall("`(cairnctl [^`]*)`", finding["next_step"])[0]
        print(f"    doctor: {command}")
        self.rng.choice([host for host in self.hosts if host.inside]).run(command)

    def check(self, also: tuple[str, ...] = ()) -> None:
        self.set_hosts(self.hosts)
        self.restore_points.append(self.witness.write(self.hosts))
        self.is_rotating = bool(self.certificates()["authority"]["next_id"])
        self.expect(*["rotation-unfinished"] if self.is_rotating else [], also=also)
        self.witness.check_writes(self.hosts)
        self.witness.check_keys(self.any())
        check_one_cluster(self.hosts)
        for line, wanted in self.lasting.items():
            assert wanted in self.any().ctl(line), (line, wanted)
