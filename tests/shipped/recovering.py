# SPDX-License-Identifier: Apache-2.0
"""docs/recovery.md: `cairn init --from` and `cairn join` after the mistakes of a tired operator.

Owns      the arguments after the programs: a public key of age, and the file of its secret key.
Holds     no command ends with 0 and hides a loss, and no revoked key or dropped CA works again.
Never     makes a restore large or slow: the drills do.
"""

import json
import socket
import sys

from machines import Machine, endpoints_of, three
from support import says, sh, start, stop, until

RECIPIENT, IDENTITY = sys.argv[3:]
SOURCE = f"--from backup --identity-file {IDENTITY}"


def put(member: Machine, pair: str) -> int:
    return int(json.loads(member.ctl(f"put {pair} -w json"))["header"]["revision"])


def is_saved(revision: int, target: str = "backup") -> bool:
    listed = sh(f"cairnctl backup list {target} --json", None)
    spans = json.loads(listed)["lines"][-1]["spans"] if '"spans"' in listed else []
    return bool(spans and spans[-1]["to_revision"] >= revision)


def save(value: str) -> int:
    revision = put(first, f"db {value}")
    until("the backup", lambda: is_saved(revision))
    return revision


def can_read(certificates: str, member: Machine) -> bool:
    files = f"--cacert={member.dir}/pki/ca.pem --cert={certificates}/client.pem --key={certificates}/client.key"
    return sh(f"cairnctl {files} --endpoints={endpoints_of([member])} get db --print-value-only", None) == "early"


def a_rotation_starts_over_if_a_holder_of_the_new_key_is_removed() -> None:
    lost = Machine().join(first)
    first.at("certificate rotate-ca", 8)
    first.at("user add app --with-certificate")
    sh(f"cp {lost.dir}/pki/ca.key stolen.key")
    first.remove(lost)
    assert "another rotation must follow" in first.at("certificate rotate-ca", 8)
    first.at("user add app --with-certificate")
    said = first.at("certificate rotate-ca")
    assert sh(f"sed -n 3p {first.dir}/pki/ca.key") not in sh("cat stolen.key")
    sh(f"{first.env} {said.splitlines()[-1]}")
    sh(f"cmp app.certs/ca.pem {first.dir}/pki/ca.pem")


def a_dropped_or_unrelated_ca_is_refused() -> None:
    stale = Machine()
    sh(f"mkdir -p {stale.dir}/pki; cp first-pki/ca.pem first-pki/ca.key {stale.dir}/pki")
    says(stale.init_line(f"{SOURCE} --to {early}"), "has dropped the CA", 1)
    hasty = Machine().init()
    hasty.stop()
    sh(f"mv {hasty.dir}/data/member {hasty.dir}/given-up")
    says(hasty.init_line(SOURCE), "has another CA than the source", 1)
    sh(f"mv {hasty.dir}/pki/ca.pem {hasty.dir}/pki/ca.key {hasty.dir}/given-up")
    hasty.init(f"{SOURCE} --to {early}")
    assert can_read("app.certs", hasty)
    hasty.kill()


def a_repeated_restore_of_an_early_point_has_its_keys_and_the_newest_trust() -> None:
    restored = Machine()
    with socket.create_server((restored.address, 2379)):
        sh(restored.init_line(f"{SOURCE} --to {early}"), 1)
    says(restored.init_line(f"{SOURCE} --to {early} --copy"), "a copy needs its own", 1)
    sh(f"rm -r {restored.dir}/data/*")
    says(f"cairn --config-file={restored.dir}/cairn.yml", "cannot fetch cluster info", 1)
    restored.init(f"{SOURCE} --to {early}")
    assert can_read("app.certs", restored)
    assert not can_read("first-app.certs", restored) and not can_read("eve.certs", restored)
    assert f"Cluster {first.name}, " in restored.at("status", None)
    restored.kill()


def a_snapshot_from_before_a_rotation_asks_for_the_renewal_of_the_keys_that_it_lacks() -> None:
    sh(f"rm -r {first.dir}/data/*")
    says(first.init_line("--from unrotated.db"), "Renew each client's certificate")
    # Under 0.4.0, the rotation would have given the key of the snapshot a certificate that works.
    assert [line.split()[-1] for line in first.at("certificate list").splitlines() if "user app" in line] == ["valid"]
    assert not can_read("app.certs", first)
    first.at("user add app --with-certificate")
    assert can_read("app.certs", first) and not can_read("first-app.certs", first)
    first.kill()


def a_second_restore_of_a_snapshot_reuses_no_revision() -> None:
    member = Machine().init("--from unrotated.db")
    seen = put(member, "db between")
    member.kill()
    # This machine has no trace of the first restore.
    elsewhere = Machine().init("--from unrotated.db")
    assert put(elsewhere, "db elsewhere") > seen
    elsewhere.kill()
    says(member.init_line("--from unrotated.db"), "--accept-loss old-store", 1)
    member.init("--from unrotated.db --accept-loss old-store")
    assert put(member, "db after") > seen + 1_000_000_000
    member.kill()


def two_restores_of_one_member_are_two_clusters() -> None:
    reports = [sh(f"cairnctl restore unrotated.db --data-dir lone-{run} --json") for run in (1, 2)]
    assert len({json.loads(report)["new_cluster"]["cluster_id"] for report in reports}) == 2


def a_copy_has_its_own_ca_and_name() -> None:
    says(first.init_line(f"--from {first.dir}/data --copy"), "a copy needs its own", 1)
    staging = Machine().init(f"{SOURCE} --to {early} --copy")
    assert staging.ctl("get db --print-value-only") == "early" and not can_read("app.certs", staging)
    assert f"Cluster {staging.name}, " in staging.at("status", None)
    staging.kill()


def members_that_return_are_reported_and_their_later_writes_are_named() -> None:
    behind, *others = three()
    # The survivors need to know that the last promotion is committed.
    for member in others:
        member.ctl("get late")
    behind.kill()
    until("a quorum", lambda: others[0].ctl("put late acknowledged", None) == "OK")
    for member in others:
        member.kill()
    says(behind.init_line(f"--from {behind.dir}/data"), "--accept-loss missing-voters", 1)
    says(behind.init_line(f"--from {behind.dir}/data --accept-loss missing-voters"), "will stop if they return")
    # Without the statement they go on, as after a restore on a machine that was no member.
    sh(f"rm {behind.dir}/pki/replaces.json")
    returning = [start(f"cairn --config-file={member.dir}/cairn.yml", member.name) for member in others]
    until("the finding", lambda: "other-cluster" in behind.findings())
    until("the finding at the old cluster", lambda: "other-cluster" in others[0].ctl("doctor --json", None))
    says(others[0].join_line(behind), "started by hand", 1)
    for process in returning:
        stop(process)
    said = sh(others[0].join_line(behind))
    assert "has later writes" in said.split("Moved the previous store")[0], said
    says(f"cairnctl recover {others[0].dir}/data/member.before-*", others[0].name)
    until("the end of the finding", lambda: "other-cluster" not in behind.findings())


def members_of_a_replaced_cluster_stop_until_the_operator_lifts_that() -> None:
    says(Machine().init_line("--from unrotated.db --replace"), "needs the keys of a member", 1)
    survivor, *lost = three()
    survivor.ctl("put kept v")
    for member in lost:
        member.ctl("get kept")
    for member in [survivor, *lost]:
        member.kill()
    sh(f"cp -r {survivor.dir}/data survived; rm -r {survivor.dir}/data/member")
    says(survivor.init_line("--from unrotated.db --replace"), "not from this machine's cluster", 1)
    says(survivor.init_line("--from survived --accept-loss missing-voters"), "will stop if they return")
    newcomer = Machine().join(survivor)
    sh(f"cmp {survivor.dir}/pki/replaces.json {newcomer.dir}/pki/replaces.json")

    lines = [f"cairn --config-file={member.dir}/cairn.yml" for member in lost]
    returning = [start(line, member.name) for line, member in zip(lines, lost, strict=True)]
    # The first one to stop may take the other's quorum away, which then waits.
    until("the stop", lambda: any(process.poll() == 5 for process in returning))
    stopped = next(line for line, process in zip(lines, returning, strict=True) if process.poll() == 5)
    for process in returning:
        process.kill()
        process.wait()
    survivor.kill()
    newcomer.kill()
    says(stopped, "was replaced by `cairn init --from`", 5)
    dirs = " ".join(f"{member.dir}/data" for member in lost)
    says(lost[0].init_line(f"--from {dirs}"), "another cluster has replaced this one", 1)
    says(f"cairnctl recover {dirs}", "another cluster has replaced this one")

    for line, member in zip(lines, lost, strict=True):
        sh(f"rm -f {member.dir}/data/member/replaced")
        start(line, member.name)
    until("the old cluster", lambda: lost[0].ctl("get kept --print-value-only", None) == "v")
    sh(f"cp {survivor.dir}/pki/replaces.json {lost[0].dir}/pki")
    files = f"--cacert {lost[1].dir}/pki/ca.pem --cert {lost[1].dir}/pki/peer.pem --key {lost[1].dir}/pki/peer.key"
    assert sh(f"curl -sf {files} https://{lost[0].address}:2380/members/replaced") == "[]"


def interrupt_recovery(member: Machine) -> str:
    """Returns the line of a recovery that has failed after it staged its store, because it cannot write a file."""
    line = member.init_line(f"--from {member.dir}/data")
    sh(f"rm -f {member.dir}/pki/replaces.json; mkdir {member.dir}/pki/replaces.json")
    sh(line, 1)
    sh(f"rmdir {member.dir}/pki/replaces.json; test -d {member.dir}/data/from-source/member")
    return line


def an_abandoned_recovery_leaves_nothing_that_a_later_one_trusts() -> None:
    member = Machine().init()
    member.kill()
    line = interrupt_recovery(member)
    member.power_on()
    until("the old cluster", lambda: member.ctl("put late acknowledged", None) == "OK")
    member.kill()
    says(member.init_line("--from unrotated.db"), "may have later writes", 1)
    sh(line)
    assert member.ctl("get late --print-value-only") == "acknowledged"

    # This is the state between the move of the old store and that of the new one.
    member.kill()
    interrupt_recovery(member)
    sh(f"mv {member.dir}/data/member {member.dir}/data/member.old")
    sh(line)
    assert member.ctl("get late --print-value-only") == "acknowledged"
    member.kill()


def a_restore_refuses_if_a_gap_may_hide_a_revocation() -> None:
    member = Machine().init()
    saving = start(f"{member.env} cairnctl backup gap --continuous --interval=100ms", "gap")

    def save_to_gap(value: str) -> int:
        revision = put(member, f"k {value}")
        until("the backup", lambda: is_saved(revision, "gap"))
        return revision

    point = save_to_gap("point")
    before = set(sh("find gap -path '*/changes/*' -type f").split())
    save_to_gap("lost")
    lost = set(sh("find gap -path '*/changes/*' -type f").split()) - before
    save_to_gap("after")
    saving.kill()
    saving.wait()
    member.kill()
    sh(f"cairnctl restore gap --to={point} --data-dir=without-gap")
    sh(f"rm {' '.join(lost)}")
    says(f"cairnctl restore gap --to={point} --data-dir=with-gap", "--accept-loss revocations", 1)
    says(f"cairnctl restore gap --to={point} --data-dir=with-gap --accept-loss revocations", "may work again")


def a_recovery_refuses_to_leave_out_what_the_backup_has() -> None:
    member = Machine().init()
    member.stop()
    sh(f"cp -r {member.dir}/data stale; echo 'TARGET=\"{member.dir}/saved\"' >{member.dir}/backup.env")
    member.start()
    stale = start(f"{member.env} cairnctl backup stale-target --continuous --interval=100ms", "stale-target")
    until("the other target", lambda: "newest point" in sh("cairnctl backup list stale-target", None))
    stale.kill()
    stale.wait()
    saving = start(f"{member.env} cairnctl backup {member.dir}/saved --continuous --interval=100ms", "saved")
    revision = put(member, "late acknowledged")
    until("the backup", lambda: is_saved(revision, f"{member.dir}/saved"))
    saving.kill()
    member.kill()
    sh(f"rm -r {member.dir}/data/member")
    for source in "stale-target", "stale":
        says(member.init_line(f"--from {source}"), f"saved has later writes, up to revision {revision}", 1)
        assert not (member.dir / "data/member").exists()
    member.init("--from stale --accept-loss later-writes")

    saving = start(f"{member.env} cairnctl backup {member.dir}/saved --continuous --interval=100ms", "saved")
    until("the next timeline", lambda: sh(f"cairnctl backup list {member.dir}/saved").count("newest point") == 2)
    saving.kill()
    member.kill()
    lines = json.loads(sh(f"cairnctl backup list {member.dir}/saved --json"))["lines"]
    earlier = next(line["line"] for line in lines if line["newest_revision"] == revision)
    restored = Machine()
    restore = restored.init_line(f"--from {member.dir}/saved --line={earlier}")
    says(restore, "--accept-loss later-writes,revocations", 1)
    sh(f"{restore} --accept-loss later-writes,revocations")
    assert f"{earlier.split('.')[0].lstrip('0')}@{revision}/0/0" in restored.at("setting list --json")
    restored.kill()


def a_restore_on_another_machine_finds_the_members_of_its_source() -> None:
    source = Machine().init()
    source.at("snapshot save source.db")
    restored = Machine()
    sh(f"mkdir -p {restored.dir}/pki; cp {source.dir}/pki/ca.pem {source.dir}/pki/ca.key {restored.dir}/pki")
    says(restored.init_line("--from source.db"), "add --copy", 1)
    assert not (restored.dir / "data").exists(), "the refusal comes before any store is built"
    restored.init("--from source.db --accept-loss running-source")
    until("the finding", lambda: "other-cluster" in restored.findings())
    assert "other-cluster" not in source.findings()
    source.kill()
    until("the end of the finding", lambda: "other-cluster" not in restored.findings())

    # In the middle of a rotation, the old members cannot verify the new ones.
    restored.add_user("waiting")
    restored.at("certificate rotate-ca", 8)
    source.power_on()
    until("the finding", lambda: "other-cluster" in restored.findings())
    source.kill()
    restored.kill()


def members_that_were_lost_during_a_rotation_are_found_after_its_abort() -> None:
    source = Machine().init()
    source.add_user("late")
    source.at("certificate rotate-ca", 8)
    source.at("snapshot save rotating.db")
    source.kill()
    restored = Machine()
    sh(f"mkdir -p {restored.dir}/pki; cp {source.dir}/pki/ca.pem {source.dir}/pki/ca.key {restored.dir}/pki")
    restored.init("--from rotating.db")
    restored.at("certificate rotate-ca --abort")
    source.power_on()
    until("the finding", lambda: "other-cluster" in restored.findings())
    source.kill()
    restored.kill()


def a_copy_takes_no_member_from_its_running_source() -> None:
    source = Machine().init()
    learner = Machine("--learner").join(source)
    source.at("snapshot save source.db")
    staging = Machine().init("--from source.db --copy")
    learner.kill()
    says(learner.join_line(staging), "from a staging copy", 1)
    staging.kill()
    staging.init(f"--from {staging.dir}/data")
    says(learner.join_line(staging), "from a staging copy", 1)
    # 0.3.0 did not record that a cluster is a copy.
    staging.at("setting set recovered-from 0@0/0/0")
    says(learner.join_line(staging), "which still runs", 1)
    staging.at("setting set recovered-from copy:0@0/0/0")
    source.kill()
    says(source.join_line(staging), "from a staging copy", 1)
    staging.at("setting set recovered-from 0@0/0/0")
    learner.join(staging)
    sh(f"cmp {source.dir}/pki/ca.key {learner.dir}/pki/before-*/ca.key")
    learner.kill()
    staging.kill()


def a_marker_that_was_left_behind_neither_hides_writes_nor_prevents_a_recovery() -> None:
    member = Machine().init()
    member.kill()
    line = member.init_line(f"--from {member.dir}/data")
    with socket.create_server((member.address, 2379)):
        sh(line, 1)
    member.power_on()
    until("the new cluster", lambda: member.ctl("put late acknowledged", None) == "OK")
    member.kill()
    says(member.init_line("--from unrotated.db"), "may have later writes", 1)

    member.power_on()
    until("the new cluster", lambda: member.ctl("put later acknowledged", None) == "OK")
    other = Machine().join(member)
    until("the record of both members", lambda: other.address in (member.dir / "pki/members.json").read_text())
    other.kill()
    member.kill()
    sh(line)
    assert member.ctl("get later --print-value-only") == "acknowledged"
    member.kill()


def a_converted_member_keeps_no_key_that_changes_the_membership() -> None:
    member = Machine()
    url = f"http://{member.address}"
    keys = [f"name: {member.name}", f"data-dir: {member.dir}/data", f"members-file: {member.dir}/members"]
    keys += [f"{key}-client-urls: {url}:2379" for key in ("listen", "advertise")]
    keys += [f"{key}-peer-urls: {url}:2380" for key in ("listen", "initial-advertise")]
    member.dir.mkdir()
    (member.dir / "cairn.yml").write_text("\n".join(keys))
    (member.dir / "members").write_text(f"{member.name}={url}:2380\n")
    member.power_on()
    until("the member", lambda: sh(f"cairnctl --endpoints={url}:2379 put kept v", None) == "OK")
    member.stop()
    (member.dir / "cairn.yml").write_text("\n".join([*keys, "force-new-cluster: true"]))
    member.init(f"--from {member.dir}/data")
    other = Machine("--learner").join(member)
    member.kill()
    member.init()
    assert len(member.members()) == 2 and member.ctl("get kept --print-value-only") == "v"
    other.kill()
    member.kill()


def the_operator_chooses_between_the_users_of_a_snapshot_and_those_of_the_old_store() -> None:
    member = Machine().init()
    member.at("user add fired:secret")
    member.at("snapshot save staff.db")
    member.at("user delete fired")
    member.kill()
    says(member.init_line("--from staff.db"), "user fired was deleted", 1)
    assert "secret" not in sh(member.init_line("--from http://fired:secret@127.0.0.1:1"), 1)
    member.init("--from staff.db --accept-loss older-users")
    assert member.at("user list").split() == ["root"]
    member.kill()
    member.init("--from staff.db --accept-loss newer-users,old-store")
    assert member.at("user list").split() == ["fired", "root"]
    member.kill()


def one_refusal_lists_the_changes_of_users_in_the_backup_and_in_the_old_store() -> None:
    member = Machine().init()
    saving = start(f"{member.env} cairnctl backup staff --continuous --interval=100ms", "staff")
    member.at("user add fired:secret")
    until("a base", lambda: is_saved(1, "staff"))
    point = put(member, "k point")
    until("the point", lambda: is_saved(point, "staff"))
    put(member, "k later")
    member.at("role add saved")
    last = put(member, "k last")
    until("the backup", lambda: is_saved(last, "staff"))
    saving.kill()
    saving.wait()
    # The old store is exactly one change ahead of the backup.
    member.at("user delete fired")
    member.kill()
    refusal = sh(member.init_line(f"--from staff --to {point}"), 1)
    assert refusal.count("role saved was added") == refusal.count("user fired was deleted") == 1, refusal
    assert not list(member.dir.glob("*/from-source"))
    assert "$2" not in sh(f"cairnctl restore staff --to {point} --dry-run --json")
    member.init(f"--from staff --to {point} --accept-loss older-users")
    assert member.at("user list").split() == ["root"]
    member.kill()
    # The store of a restore that has undone a deletion is not the newest state, and does not hide that deletion.
    member.init(f"--from staff --to {point} --accept-loss newer-users,old-store")
    assert member.at("user list").split() == ["fired", "root"]
    member.kill()
    for source in "--from staff", f"--from staff --to {point}":
        refusal = sh(member.init_line(source), 1)
        assert "user fired was deleted" in refusal and "old-store,older-users,newer-users\n" in refusal, refusal
        says(member.init_line(f"{source} --accept-loss older-users,old-store"), "user fired was added", 1)
    member.init(f"--from staff --to {point} --accept-loss old-store,older-users,newer-users")
    assert member.at("user list").split() == ["root"] and "saved" in member.at("role list")
    member.kill()


first = Machine().init()
first.add_user("app")
first.add_user("eve")
sh(f"cp -r {first.dir}/pki first-pki; cp -r app.certs first-app.certs")
saving = f"backup backup --continuous --interval=100ms --with-authority --recipient={RECIPIENT}"
backup = start(f"{first.env} cairnctl {saving}", "backup")
_, early = map(save, ["first", "early"])
first.at("snapshot save unrotated.db")
save("later")
says("cairnctl backup list backup", f"Cluster {first.name}")
keys = json.loads(first.at("certificate list --json"))["keys"]
first.at(f"certificate revoke {next(key['id'] for key in keys if key['name'] == 'eve')}")
a_rotation_starts_over_if_a_holder_of_the_new_key_is_removed()
save("last")
backup.kill()
first.kill()

a_dropped_or_unrelated_ca_is_refused()
a_repeated_restore_of_an_early_point_has_its_keys_and_the_newest_trust()
a_copy_has_its_own_ca_and_name()
a_snapshot_from_before_a_rotation_asks_for_the_renewal_of_the_keys_that_it_lacks()
a_second_restore_of_a_snapshot_reuses_no_revision()
two_restores_of_one_member_are_two_clusters()
the_operator_chooses_between_the_users_of_a_snapshot_and_those_of_the_old_store()
one_refusal_lists_the_changes_of_users_in_the_backup_and_in_the_old_store()
an_abandoned_recovery_leaves_nothing_that_a_later_one_trusts()
a_recovery_refuses_to_leave_out_what_the_backup_has()
a_restore_refuses_if_a_gap_may_hide_a_revocation()
a_restore_on_another_machine_finds_the_members_of_its_source()
members_that_were_lost_during_a_rotation_are_found_after_its_abort()
a_copy_takes_no_member_from_its_running_source()
a_marker_that_was_left_behind_neither_hides_writes_nor_prevents_a_recovery()
a_converted_member_keeps_no_key_that_changes_the_membership()
members_that_return_are_reported_and_their_later_writes_are_named()
members_of_a_replaced_cluster_stop_until_the_operator_lifts_that()
