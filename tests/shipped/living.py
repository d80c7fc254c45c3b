# SPDX-License-Identifier: Apache-2.0
"""The cluster of a life: its machines, and what must be true of it.

Owns      the commands that many procedures share, and the checks after each step.
Holds     the verdict must name exactly the troubles that the drill has caused.
Never     chooses a procedure or a trouble.
"""

import itertools
import random
import re
import shlex
import time
from typing import Any

from hosts import Host
from record import Record, flags_of
from support import sh, start, until

APP = flags_of("app.certs")
# These are true on a machine with few cores that runs several lives.
OF_THE_MACHINE = {"slow-disk", "frequent-elections"}
INTERRUPTION_S_MAX = 0.8


class Cluster:
    def __init__(self, rng: random.Random, recipient: str, etcd: str) -> None:
        self.rng, self.recipient, self.etcd = rng, recipient, etcd
        self.names = itertools.count(1)
        self.trouble = "none"
        self.backup: tuple[Host, str] | None = None
        # Lines that must fail, and lines with what they must print.
        self.shut_out: list[str] = []
        self.lasting: dict[str, str] = {}
        self.hosts = [Host()]
        self.found(self.hosts[0], "")
        self.fill_up()
        self.add_user("app")
        self.record = Record(self.target())

    def any(self) -> Host:
        return self.rng.choice(self.hosts)

    def target(self) -> str:
        return f"{APP} --endpoints={','.join(f'{host.address}:2379' for host in self.hosts)}"

    def persist(self, host: Host, line: str, status: int | None = 0) -> str:
        """Runs a command that continues after an interruption."""
        after_s = self.rng.uniform(0.05, INTERRUPTION_S_MAX)
        if self.trouble == "killed":
            host.run(f"timeout -s KILL {after_s:.2f} {line}", None)
        if self.trouble == "power-midway":
            command = start(host.line(line), "midway")
            time.sleep(after_s)
            host.cut_power()
            command.wait()
            host.switch_on()
        return host.run(line, status)

    def found(self, host: Host, flags: str) -> None:
        self.persist(host, f"cairn init {flags}")

    def join(self, host: Host, flags: str = "") -> None:
        line = self.rng.choice([other for other in self.hosts if other is not host]).run("cairn token").splitlines()[-1]
        self.persist(host, f"{line.strip().removeprefix('sudo ')} {flags}")
        if host not in self.hosts:
            self.hosts.append(host)

    def fill_up(self) -> None:
        while len(self.hosts) < 3:
            self.join(Host())

    def add_user(self, name: str) -> None:
        self.any().ctl(f"user add {name} --with-certificate")
        self.any().ctl(f"user grant-role {name} root")

    def steal(self, host: Host) -> None:
        """Keeps the files of a machine that is about to leave."""
        copy = f"stolen-{next(self.names)}"
        host.run(f"cp -r /var/lib/cairn-pki {copy}")
        flags = f"--cacert=srv/app.certs/ca.pem --cert=srv/{copy}/root.pem --key=srv/{copy}/root.key"
        sh(f"cairnctl {flags} --endpoints={host.address}:2379 --command-timeout=60s get k")
        self.shut_out.append(flags)

    def retire_backup(self, host: Host) -> None:
        """Without `--forget`, `doctor` warns 30 s later that the old target is behind."""
        host.run("systemctl disable --now cairn-backup")
        # The member must have heard from all others. After a restart or a join, that can take a second.
        until("all members to be connected", lambda: "is down" not in host.ctl("backup --forget", None))
        host.ctl("backup --forget")

    def start_backup(self, host: Host) -> None:
        if self.backup and self.backup[0] in self.hosts:
            self.retire_backup(self.backup[0])
        bucket = f"/srv/bucket-{next(self.names)}"
        lines = [f"TARGET={bucket}", f"OPTIONS=--recipient={self.recipient} --with-authority"]
        lines += [f"ETCDCTL_ENDPOINTS=https://{host.address}:2379", "ETCDCTL_CACERT=/var/lib/cairn-pki/ca.pem"]
        lines += ["ETCDCTL_CERT=/var/lib/cairn-pki/root.pem", "ETCDCTL_KEY=/var/lib/cairn-pki/root.key"]
        host.run(f"printf '%s\\n' {shlex.join(lines)} >/etc/cairn/backup.env")
        host.run(
            f"install -d -o cairn {bucket}; systemctl enable cairn-backup; systemctl restart cairn-backup; sync -f /etc"
        )
        self.backup = host, bucket
        until(
            "the first base",
            lambda: "restores with" in host.ctl(f"backup verify {bucket} --identity-file=age.key", None),
        )

    def wait_for_backup(self) -> None:
        revision = self.record.revision()

        def has_it() -> bool:
            members = self.any().ask("status --json")["cluster"]["members"]
            return any(member["backup"] and member["backup"]["revision"] >= revision for member in members)

        until("the backup", has_it)

    def expect(self, *wanted: str, also: tuple[str, ...] = ()) -> dict[str, Any]:
        """Waits until `doctor` finds exactly these troubles, and perhaps those in `also`. Returns them by their ids."""
        findings: dict[str, Any] = {}
        host = self.rng.choice([host for host in self.hosts if host.inside])

        def fits() -> bool:
            report = host.ask("doctor --json") or {"findings": [{"id": host.ctl("doctor", None)}]}
            findings.clear()
            findings.update({finding["id"]: finding for finding in report["findings"]})
            return set(wanted) <= findings.keys() <= {*wanted, *also, *OF_THE_MACHINE}

        try:
            until("the verdict", fits)
        except TimeoutError:
            raise AssertionError(f"{host.name} should find {wanted}, and finds {findings}") from None
        return findings

    def follow(self, finding: Any) -> None:
        """Runs the first command of the advice as it is printed."""
        command = re.findall("`(cairnctl [^`]*)`", finding["next_step"])[0]
        print(f"    doctor: {command}")
        self.rng.choice([host for host in self.hosts if host.inside]).run(command)

    def check(self) -> None:
        self.record.target = self.target()
        self.expect()
        self.record.mark()
        members = self.any().ask("member list -w json")["members"]
        assert sorted(member["name"] for member in members) == sorted(host.name for host in self.hosts), members
        for host in self.hosts:
            self.record.compare(f"{APP} --endpoints={host.address}:2379")
        for flags in self.shut_out[-2:] + self.rng.sample(self.shut_out, min(2, len(self.shut_out))):
            said = sh(f"cairnctl {flags} --endpoints={self.any().address}:2379 --command-timeout=1s get k", None)
            assert "Error" in said, f"{flags} still works"
        for member in self.any().ask("status --json")["cluster"]["members"]:
            elections = [event["text"] for event in member["events"] if "became leader" in event["text"]]
            assert len(set(elections)) == len(elections), f"{member['name']} counts an election twice: {elections}"
        for line, wanted in self.lasting.items():
            assert wanted in self.any().ctl(line), (line, wanted)
