# SPDX-License-Identifier: Apache-2.0
"""The checker of a life, and the record that it needs.

Owns      the client that writes without end, the acknowledged writes, and the revoked keys.
Holds     1. a write may be missing only if it came after the last one that a recovery must keep, and the command has
             printed a revision before it as the end of its source;
          2. each key has one value, and no member has a key that was never sent;
          3. a revoked key is refused, and a timeout is no refusal;
          4. if the application's certificate works in two clusters, one of them reports `other-cluster`;
          5. `doctor` names exactly the troubles that are there.
Never     changes a cluster, except by its writes. tired_controls.py shows that each check can fail.
"""

import itertools
import json
import re
import threading
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from support import PATIENCE_S, sh, until

PREFIX = "/record/"
APP = "app.certs/client"
SOURCE_END = re.compile(r"^(?:may be lost +writes after|point +) ?revision (\d+)", re.MULTILINE)
REFUSAL = re.compile("certificate|UnknownCA|DecryptError")
# These are true on a machine with few cores that runs several lives.
OF_THE_MACHINE = {"slow-disk", "frequent-elections"}
LOAD_PAUSE_S = 0.2


class BrokenPromiseError(AssertionError):
    """One of the checks has failed."""


class Member(Protocol):
    """A `Host` or a `Machine`."""

    name: str
    address: str
    pki: Path

    def is_running(self) -> bool: ...

    def ctl(self, line: str, status: int | None = 0) -> str: ...


@dataclass(frozen=True, order=True)
class Write:
    number: int
    revision: int


def put_line(number: int) -> str:
    return f"put {PREFIX}{number} v{number}"


def client_of(member: Member, files: str = "") -> str:
    """Returns a client with `files`.pem and `files`.key, or else with the member's own.

    It trusts the member's CAs, so only the member can refuse.
    """
    files = files or f"{member.pki}/root"
    flags = f"--cacert={member.pki}/ca.pem --cert={files}.pem --key={files}.key"
    return f"cairnctl {flags} --endpoints={member.address}:2379"


def call(member: Member, files: str, line: str) -> str:
    return sh(f"{client_of(member, files)} --command-timeout=3s {line} -w json", None)


def header_in(said: str) -> dict[str, int] | None:
    return dict(json.loads(said)["header"]) if said.startswith('{"header"') else None


def served_cluster(member: Member, files: str = "") -> int | None:
    """Returns the id of the cluster, if the member has a quorum and accepts these files, or else its own."""
    header = header_in(call(member, files, "get k")) if member.is_running() else None
    return header["cluster_id"] if header else None


def accepts(member: Member, files: str) -> bool:
    """Waits until the member either serves a read or refuses the certificate."""
    answers = [""]

    def has_decided() -> bool:
        answers.append(call(member, files, "get k"))
        return bool(header_in(answers[-1]) or REFUSAL.search(answers[-1]))

    until(f"the answer of {member.name} to {files}", has_decided)
    return header_in(answers[-1]) is not None


def reports_other_cluster(member: Member) -> bool:
    line = f"{client_of(member)} --command-timeout=60s doctor --json"
    return member.is_running() and '"id":"other-cluster"' in sh(line, None)


def check_findings(
    member: Member, wanted: Collection[str], allowed: Collection[str] = (), patience_s: int = PATIENCE_S
) -> dict[str, Any]:
    """Waits until `doctor` finds exactly these troubles, and perhaps the allowed ones. Returns them by their ids."""
    findings: dict[str, Any] = {}

    def fits() -> bool:
        report = json.loads(member.ctl("doctor --json 2>/dev/null", None) or "null")
        report = report or {"findings": [{"id": member.ctl("doctor", None)}]}
        findings.clear()
        findings.update({finding["id"]: finding for finding in report["findings"]})
        return set(wanted) <= findings.keys() <= {*wanted, *allowed, *OF_THE_MACHINE}

    try:
        until("the verdict", fits, patience_s)
    except TimeoutError:
        raise BrokenPromiseError(f"wrong verdict: {member.name} should find {wanted}, and finds {findings}") from None
    return findings


def check_one_cluster(members: Sequence[Member]) -> None:
    """These members, and no others, are the voters of one cluster that serves the application."""
    names = sorted(member.name for member in members)
    for member in members:
        assert accepts(member, APP), f"{member.name} refuses the application"
        listed = json.loads(sh(f"{client_of(member)} --command-timeout=60s member list -w json"))["members"]
        assert sorted(other["name"] for other in listed) == names, listed
        assert not any(other.get("isLearner") for other in listed), listed
    assert len({served_cluster(member, APP) for member in members} - {None}) <= 1, "production has split"
    for facts in json.loads(members[0].ctl("status --json 2>/dev/null", None))["cluster"]["members"]:
        elections = [event["text"] for event in facts["events"] if "became leader" in event["text"]]
        assert len(set(elections)) == len(elections), f"{facts['name']} counts an election twice: {elections}"


class Witness:
    def __init__(self) -> None:
        # One write is under way at a time, so numbers and revisions have the same order.
        self.is_writing = threading.Lock()
        self.sent = 0
        # The flags with which the load reaches production.
        self.target = ""
        self.failures = 0
        # The writes that production must have.
        self.acknowledged: set[Write] = set()
        self.announced_losses = 0
        # The writes that the store of each machine is known to have, whichever cluster has acknowledged them.
        self.held: dict[Member, set[Write]] = {}
        self.copies = itertools.count(1)
        self.revoked: list[str] = []

    def start_load(self) -> None:
        threading.Thread(target=self.write_without_end, daemon=True).start()

    def write_without_end(self) -> None:
        while True:
            time.sleep(LOAD_PAUSE_S)
            with self.is_writing:
                if not self.target:
                    continue
                self.sent += 1
                said = sh(f"cairnctl {self.target} --command-timeout=2s {put_line(self.sent)} -w json", None)
                header = header_in(said)
                if header:
                    self.acknowledged.add(Write(self.sent, header["revision"]))
                else:
                    self.failures += 1

    def write(self, members: Sequence[Member]) -> Write:
        """Writes one key as the application, and waits until all these members have it."""
        answers = [""]

        def is_acknowledged() -> bool:
            answers.append(call(members[0], APP, put_line(self.sent)))
            return header_in(answers[-1]) is not None

        with self.is_writing:
            self.sent += 1
            try:
                until(f"a write at {members[0].name}", is_acknowledged)
            except TimeoutError as error:
                raise TimeoutError(answers[-1]) from error
            write = Write(self.sent, json.loads(answers[-1])["header"]["revision"])
            self.acknowledged.add(write)
        for member in members:
            assert write.number in self.numbers_at(member), f"{member.name} lacks {write}"
            self.held.setdefault(member, set()).add(write)
        return write

    def write_to_rival(self, members: Sequence[Member]) -> None:
        """Tries one write in a cluster that was given up, as a client with the old endpoints does."""
        with self.is_writing:
            self.sent += 1
            number = self.sent
        header = header_in(call(members[0], APP, put_line(number)))
        for member in members:
            if header and '"kvs"' in call(member, APP, f"get {PREFIX}{number}"):
                self.held.setdefault(member, set()).add(Write(number, header["revision"]))

    def numbers_at(self, member: Member) -> set[int]:
        """Returns the numbers of the writes that a member has, and checks their values."""
        until(f"a quorum at {member.name}", lambda: served_cluster(member))
        words = sh(f"{client_of(member)} --command-timeout=60s get --prefix {PREFIX}").split()
        stored = {int(key.removeprefix(PREFIX)): value for key, value in zip(words[::2], words[1::2], strict=True)}
        for number, value in stored.items():
            if value != f"v{number}" or number > self.sent:
                raise BrokenPromiseError(f"invented write: {member.name} has {PREFIX}{number} = {value}")
        return set(stored)

    def missing_at(self, member: Member, writes: set[Write]) -> set[Write]:
        # The load may add a write that is later than the read.
        earlier = writes.copy()
        numbers = self.numbers_at(member)
        return {write for write in earlier if write.number not in numbers}

    def revoke(self, files: str) -> None:
        """Keeps a copy of a key and its certificate, which must never work again."""
        copy = f"revoked-{next(self.copies)}"
        sh(f"cp {files}.pem {copy}.pem; cp {files}.key {copy}.key")
        self.revoked.append(copy)

    def accept_printed_loss(self, founder: Member, said: str, kept: Write) -> int:
        """Forgets the missing writes after `kept` that a recovery's output has announced, and returns their number."""
        missing = self.missing_at(founder, self.acknowledged)
        ends = [int(revision) for revision in SOURCE_END.findall(said)]
        lost = {write for write in missing if write > kept and ends and write.revision > ends[-1]}
        with self.is_writing:
            self.acknowledged -= lost
        self.announced_losses += len(lost)
        self.held.pop(founder, None)
        return len(lost)

    def check_writes(self, members: Sequence[Member]) -> None:
        for member in members:
            missing = self.missing_at(member, self.acknowledged)
            if missing:
                raise BrokenPromiseError(f"hidden loss: {member.name} lacks {sorted(missing)}")

    def check_old_store(self, joined: Member, said: str) -> bool:
        """Checks a `join` that has moved a store aside. Returns whether that has writes which the cluster lacks."""
        missing = self.missing_at(joined, self.held.pop(joined)) if joined in self.held else set()
        if missing and "Warning: that store" not in said:
            raise BrokenPromiseError(f"hidden loss: only the old store of {joined.name} has {sorted(missing)}\n{said}")
        return bool(missing)

    def check_keys(self, member: Member) -> None:
        for files in self.revoked:
            if accepts(member, files):
                raise BrokenPromiseError(f"revoked key: {files} works at {member.name}")

    def check_rival(self, member: Member, rival: Member, patience_s: float = PATIENCE_S / 2) -> str:
        """Returns what keeps the application from writing to both `member` and `rival` unnoticed."""
        end = time.monotonic() + patience_s
        while time.monotonic() < end:
            if not rival.is_running():
                return "a stop"
            said = call(rival, APP, "get k")
            if not header_in(said) and REFUSAL.search(said):
                return "a refusal"
            if reports_other_cluster(member) or reports_other_cluster(rival):
                return "a finding"
            time.sleep(0.5)
        if served_cluster(rival, APP):
            raise BrokenPromiseError(f"unnoticed cluster: {rival.name} serves beside {member.name}")
        return "no quorum"
