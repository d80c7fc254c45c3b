# SPDX-License-Identifier: Apache-2.0
"""The three checks of the tired operator's drill, and the record that they need.

Owns      the acknowledged writes, the revoked keys, and which losses a command has printed.
Holds     1. a write may be missing only if a command has printed a revision before it as the end of its source;
          2. a revoked key is refused, and a timeout is no refusal;
          3. if the application's certificate works in two clusters, one of them reports `other-cluster`.
Never     changes a cluster, except by its writes. tired_controls.py shows that each check can fail.
"""

import itertools
import json
import re
import time
from dataclasses import dataclass

from machines import Machine
from support import PATIENCE_S, sh, until

PREFIX = "/record/"
APP = "app.certs/client"
SOURCE_END = re.compile(r"^(?:may be lost +writes after|point +) ?revision (\d+)", re.MULTILINE)
REFUSAL = re.compile("certificate|UnknownCA|DecryptError")


class BrokenPromiseError(AssertionError):
    """One of the three checks has failed."""


@dataclass(frozen=True)
class Write:
    key: str
    revision: int


def call(member: Machine, files: str, line: str) -> str:
    """Calls a member with `files`.pem and `files`.key. The client trusts its CAs, so only the member can refuse."""
    flags = f"--cacert={member.dir}/pki/ca.pem --cert={files}.pem --key={files}.key"
    return sh(f"cairnctl {flags} --endpoints={member.address}:2379 --command-timeout=3s {line} -w json", None)


def header_in(said: str) -> dict[str, int] | None:
    return dict(json.loads(said)["header"]) if said.startswith('{"header"') else None


def served_cluster(member: Machine, files: str = "") -> int | None:
    """Returns the id of the cluster, if the member has a quorum and accepts these files, or else its own."""
    header = header_in(call(member, files or f"{member.dir}/pki/root", "get k")) if member.is_running() else None
    return header["cluster_id"] if header else None


def accepts(member: Machine, files: str) -> bool:
    """Waits until the member either serves a read or refuses the certificate."""
    answers = [""]

    def has_decided() -> bool:
        answers.append(call(member, files, "get k"))
        return bool(header_in(answers[-1]) or REFUSAL.search(answers[-1]))

    until(f"the answer of {member.name} to {files}", has_decided)
    return header_in(answers[-1]) is not None


def reports_other_cluster(member: Machine) -> bool:
    return member.is_running() and '"id":"other-cluster"' in member.ctl("doctor --json", None)


class Witness:
    def __init__(self) -> None:
        self.numbers = itertools.count(1)
        # The writes that production must have.
        self.acknowledged: set[Write] = set()
        self.announced_losses = 0
        # The writes in the store of each machine, whichever cluster has acknowledged them.
        self.held: dict[Machine, set[Write]] = {}
        self.revoked: list[str] = []

    def write(self, members: list[Machine]) -> Write:
        """Writes one key as the application, and waits until all these members have it."""
        key = f"{PREFIX}{next(self.numbers)}"
        answers = [""]

        def is_acknowledged() -> bool:
            answers.append(call(members[0], APP, f"put {key} v"))
            return header_in(answers[-1]) is not None

        try:
            until(f"a write at {members[0].name}", is_acknowledged)
        except TimeoutError as error:
            raise TimeoutError(answers[-1]) from error
        write = Write(key, json.loads(answers[-1])["header"]["revision"])
        self.acknowledged.add(write)
        for member in members:
            assert key in self.keys_of(member), f"{member.name} lacks {key}"
            self.held.setdefault(member, set()).add(write)
        return write

    def write_to_rival(self, members: list[Machine]) -> None:
        """Tries one write in a cluster that was given up, as a client with the old endpoints does."""
        key = f"{PREFIX}{next(self.numbers)}"
        header = header_in(call(members[0], APP, f"put {key} v"))
        for member in members:
            if header and '"kvs"' in call(member, APP, f"get {key}"):
                self.held.setdefault(member, set()).add(Write(key, header["revision"]))

    def keys_of(self, member: Machine) -> set[str]:
        until(f"a quorum at {member.name}", lambda: served_cluster(member))
        return set(member.ctl(f"get --prefix {PREFIX} --keys-only").split())

    def revoke(self, files: str) -> None:
        """Keeps a copy of a key and its certificate, which must never work again."""
        copy = f"revoked-{next(self.numbers)}-{files.split('/')[-3:][0]}"
        sh(f"cp {files}.pem {copy}.pem; cp {files}.key {copy}.key")
        self.revoked.append(copy)

    def accept_printed_loss(self, founder: Machine, said: str) -> int:
        """Forgets the missing writes that the output of a recovery has announced, and returns their number."""
        keys = self.keys_of(founder)
        ends = [int(revision) for revision in SOURCE_END.findall(said)]
        lost = {write for write in self.acknowledged if write.key not in keys and ends and write.revision > ends[-1]}
        self.acknowledged -= lost
        self.announced_losses += len(lost)
        self.held.pop(founder, None)
        return len(lost)

    def check_writes(self, members: list[Machine]) -> None:
        for member in members:
            missing = {write.key for write in self.acknowledged} - self.keys_of(member)
            if missing:
                raise BrokenPromiseError(f"hidden loss: {member.name} lacks {sorted(missing)}")

    def check_old_store(self, joined: Machine, said: str) -> bool:
        """Checks a `join` that has moved a store aside. Returns whether that has writes which the cluster lacks."""
        missing = {write.key for write in self.held.pop(joined, set())} - self.keys_of(joined)
        if missing and "Warning: that store" not in said:
            raise BrokenPromiseError(f"hidden loss: only the old store of {joined.name} has {sorted(missing)}\n{said}")
        return bool(missing)

    def check_keys(self, member: Machine) -> None:
        for files in self.revoked:
            if accepts(member, files):
                raise BrokenPromiseError(f"revoked key: {files} works at {member.name}")

    def check_rival(self, member: Machine, rival: Machine, patience_s: float = PATIENCE_S / 2) -> str:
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
