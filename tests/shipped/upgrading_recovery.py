# SPDX-License-Identifier: Apache-2.0
"""A cluster and its continuous backups come from an earlier release, and gain the rules of recovery by an upgrade.

Owns      the arguments after the programs: the directory with that release, the daemon of the last release, a public
          key of age, and the file of its secret key.
Holds     the earlier release has written the point that is restored.
Never     stops two members at once for the upgrade.
"""

import json
import subprocess
import sys
from pathlib import Path

from machines import Machine, Writer, three
from support import says, sh, start, stop, until
from witness import APP, accepts, reports_other_cluster, served_cluster

NEW = Path(sys.argv[1]), Path(sys.argv[2])
OLD = Path(sys.argv[3], "cairn"), Path(sys.argv[3], "cairnctl")
LAST = Path(sys.argv[4]), Path(sys.argv[4]).with_name("cairnctl")
RECIPIENT, IDENTITY = sys.argv[5:]
SOURCE = f"--from backup --identity-file={IDENTITY}"
# 0.2.0 cannot back up the CA.
OLD_FLAGS = "--with-authority" if "--with-authority" in sh(f"{OLD[1]} backup --help") else ""


def install(programs: tuple[Path, Path]) -> None:
    sh(f"ln -sf {programs[0]} bin/cairn; ln -sf {programs[1]} bin/cairnctl")


def upgrade(members: list[Machine]) -> None:
    writer = Writer(members)
    for programs in LAST, NEW:
        install(programs)
        for member in members:
            member.stop()
            member.start()
    # A write that a member had when it stopped is in doubt.
    writer.end(failures_max=2 * len(members))

    def recorded_machines() -> set[str]:
        keys = json.loads(members[0].at("certificate list --json"))["keys"]
        return {key["machine"] for key in keys if key["name"] == "peer"}

    # The members of 0.2.0 record their keys once the last one is upgraded.
    until("the registry", lambda: '"keys"' in members[0].at("certificate list --json", None))
    until("the keys of all machines", lambda: recorded_machines() == {member.name for member in members})


def start_backup(target: str, flags: str) -> "subprocess.Popen[bytes]":
    flags += f" --continuous --interval=200ms --recipient={RECIPIENT}"
    return start(f"{first.env} cairnctl backup {target} {flags}", target)


def save(value: str, targets: tuple[str, ...] = ("backup", "second")) -> int:
    revision = int(json.loads(first.ctl(f"put db {value} -w json"))["header"]["revision"])

    def is_saved(target: str) -> bool:
        listed = sh(f"cairnctl backup list {target} --json", None)
        spans = json.loads(listed)["lines"][-1]["spans"] if '"spans"' in listed else []
        return bool(spans and spans[-1]["to_revision"] >= revision)

    until("the backups", lambda: all(map(is_saved, targets)))
    return revision


def the_cluster_has_a_name() -> None:
    save("named")
    assert "Cluster production, " in first.at("status", None)
    until("the name in the backup", lambda: "Cluster production" in sh("cairnctl backup list backup"))
    assert len(json.loads(sh("cairnctl backup list backup --json"))["lines"]) == 1, "the timeline continues"


def each_target_has_its_own_health_at_every_member() -> None:
    second_backup.kill()

    def finding_at(member: Machine) -> str:
        findings = json.loads(member.ctl("doctor --json", None))["findings"]
        return "".join(json.dumps(finding) for finding in findings if finding["id"] == "backup-behind")

    until("the finding", lambda: all(map(finding_at, members)))
    for finding in map(finding_at, members):
        assert "/second" in finding and "/backup" not in finding, finding
    says(f"{first.env} cairnctl backup verify backup --identity-file={IDENTITY}", "as in the cluster")


def a_copy_has_its_own_ca_and_name(source: str) -> None:
    staging = Machine().init(f"--from {source} --identity-file={IDENTITY} --to={early} --copy")
    assert staging.ctl("get db --print-value-only") == "early" and not accepts(staging, APP)
    assert f"Cluster {staging.name}, " in staging.at("status", None)
    assert f"{served_cluster(first):x}@{early}/" in staging.at("setting list --json")
    assert not accepts(first, f"{staging.dir}/pki/root") and not reports_other_cluster(first)
    staging.kill()


def an_early_point_gets_the_newest_trust() -> None:
    sh("cp -r app.certs first-app.certs")
    first.at("user delete eve")
    first.at("certificate rotate-ca", 8)
    first.at("user add app --with-certificate")
    first.at("certificate rotate-ca --force")
    save("last", ("backup",))
    backup.kill()

    restored = Machine()
    restore = restored.init_line(f"{SOURCE} --to={early} --accept-loss newer-users,running-source")
    says(restore, f"the writes after revision {early}, up to")
    assert restored.ctl("get db --print-value-only") == "early"
    # 0.2.0 has recorded no keys. So its point cannot tell a renewed key from a later one, and revokes both.
    assert accepts(restored, APP) == bool(OLD_FLAGS)
    restored.at("user add app --with-certificate")
    assert accepts(restored, APP)
    for files in "first-app.certs/client", "eve.certs/client", f"{first.dir}/pki/root":
        assert not accepts(restored, files), files
    until("the finding", lambda: reports_other_cluster(restored))
    for member in [restored, *members]:
        member.kill()


def replaced_members_stop() -> None:
    install(OLD)
    survivor, *lost = three()
    survivor.ctl("put kept v")
    upgrade([survivor, *lost])
    for member in [survivor, *lost]:
        member.kill()
    says(survivor.init_line(f"--from {survivor.dir}/data --accept-loss missing-voters"), "will stop if they return")
    assert survivor.ctl("get kept --print-value-only") == "v"
    for member in lost:
        member.power_on()
    until("the stop", lambda: any((member.dir / "data/member/replaced").exists() for member in lost))


install(OLD)
print(sh("cairn --version").splitlines()[0])
members = three()
first = members[0]
first.add_user("app")
first.add_user("eve")
backup = start_backup("backup", OLD_FLAGS)
second_backup = start_backup("second", OLD_FLAGS)
_, early, _ = map(save, ["first", "early", "later"])
sh("cp -r backup untouched")

upgrade(members)
save("upgraded")
stop(backup)
stop(second_backup)
first.at("setting set cluster-name production")
# A timeline gets its name with the next base.
backup = start_backup("backup", "--with-authority --base-every=10s")
second_backup = start_backup("second", "--with-authority")

the_cluster_has_a_name()
each_target_has_its_own_health_at_every_member()
a_copy_has_its_own_ca_and_name("untouched")
a_copy_has_its_own_ca_and_name("backup")
an_early_point_gets_the_newest_trust()
replaced_members_stop()
print("the upgraded cluster has a name, the health of each target, copies, the newest trust and --replace")
