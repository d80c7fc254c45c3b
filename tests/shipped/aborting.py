# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: a CA rotation is aborted in each of its phases, beside a member that is down, and across restores.

Owns      the arguments after the programs: a public key of age, and the file of its secret key.
Holds     no request of the application fails, and no certificate from an aborted CA works again.
"""

import json
import re
import signal
import sys
from pathlib import Path

from machines import Machine, Writer, endpoints_of, three
from support import says, sh, start, stop, until

RECIPIENT, IDENTITY = sys.argv[3:]
ROTATE = "certificate rotate-ca"
ABORT = f"{ROTATE} --abort"
CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----\n[\w+/=\n]+-----END CERTIFICATE-----\n", re.ASCII)


def read_with(certificates: str, member: Machine) -> str:
    files = f"--cacert={member.dir}/pki/ca.pem --cert={certificates}/client.pem --key={certificates}/client.key"
    return sh(f"cairnctl {files} --endpoints={endpoints_of([member])} get db --print-value-only", None)


def wait_for_the_old_files(member: Machine) -> None:
    files = member.dir / "pki"
    until(f"the files of {member.name}", lambda: {name: (files / name).read_text() for name in old_ca} == old_ca)


def check_that_only_the_old_ca_counts(member: Machine) -> None:
    wait_for_the_old_files(member)
    assert read_with("app.certs", member) == "kept"
    # This chain leads to the old CA, so TLS accepts it.
    assert "authority of this certificate was replaced" in read_with("crossed.certs", member)
    assert read_with("new.certs", member) != "kept"
    assert "rotation-unfinished" not in member.findings()


def save(value: str) -> int:
    revision = int(json.loads(first.ctl(f"put mark {value} -w json"))["header"]["revision"])

    def is_saved() -> bool:
        listed = sh("cairnctl backup list backup --json", None)
        spans = json.loads(listed)["lines"][-1]["spans"] if '"spans"' in listed else []
        return bool(spans and spans[-1]["to_revision"] >= revision)

    until("the backup", is_saved)
    return revision


def a_ca_that_has_not_signed_is_dropped_without_the_frozen_member() -> None:
    frozen = next(member for member in members[1:] if not member.leads())
    frozen.send_signal(signal.SIGSTOP)
    assert re.search(f"{frozen.name}.* did not take up", first.ctl(f"{ROTATE} --wait-for=1s", 1))
    assert "The rotation is aborted" in first.ctl(ABORT)
    frozen.send_signal(signal.SIGCONT)
    for member in members:
        assert read_with("app.certs", member) == "kept"
        wait_for_the_old_files(member)


def renew_under_a_new_ca() -> None:
    assert "run it with --abort" in first.at(ROTATE, 8)
    first.at("user add app --with-certificate")
    first.at("snapshot save rotating.db")
    sh("cp -r app.certs new.certs; cp -r app.certs crossed.certs")
    # Only the registry has the certificate by which the old CA has signed the new one.
    with Path("crossed.certs/client.pem").open("a") as chain:
        chain.writelines(set(CERTIFICATE.findall(Path("rotating.db").read_text("latin-1"))))
    assert read_with("new.certs", first) == read_with("crossed.certs", first) == "kept"


def an_abort_waits_for_a_member_that_is_down() -> None:
    third.kill()
    until("a quorum", lambda: read_with("app.certs", first) == "kept")
    assert re.search(f"{third.name}.* did not return", first.at(f"{ABORT} --force --wait-for=1s", 1))
    assert "is being aborted" in second.at(f"{ROTATE} --force", 1)
    assert "--abort" in json.dumps(first.findings()["rotation-unfinished"])
    first.at("snapshot save aborting.db")
    third.start()


def an_abort_waits_for_the_clients_of_the_new_ca() -> None:
    writer = Writer(members, app)
    members.append(Machine().join(first))
    assert re.search(r"app +certificate \w+ is not renewed", second.at(ABORT, 8))
    assert read_with("new.certs", third) == "kept"
    first.at("user add app --with-certificate")
    # Some clients present their CAs too, and this file has both.
    sh("cp -r app.certs appended.certs; cat app.certs/ca.pem >>appended.certs/client.pem")
    said = third.at(ABORT)
    assert "The rotation is aborted" in said and "Warning" not in said, said
    assert first.at(ABORT) == said[said.index("The rotation is aborted") :]
    writer.end()
    for member in members:
        check_that_only_the_old_ca_counts(member)
    assert read_with("appended.certs", first) == "kept"


def a_point_of_the_rotation_does_not_bring_its_ca_back(revision: int) -> None:
    restored = Machine().init(f"--from backup --identity-file={IDENTITY} --to={revision} --accept-loss running-source")
    check_that_only_the_old_ca_counts(restored)
    restored.kill()


def an_abort_goes_on_after_a_restore_of_a_snapshot(snapshot: str) -> None:
    restored = Machine()
    sh(f"mkdir -p {restored.dir}/pki; cp {first.dir}/pki/ca.pem {first.dir}/pki/ca.key {restored.dir}/pki")
    restored.init(f"--from {snapshot} --accept-loss running-source")
    assert "rotation-unfinished" in restored.findings()
    restored.at(f"{ABORT} --force")
    check_that_only_the_old_ca_counts(restored)
    restored.kill()


def the_next_rotation_names_a_client_that_a_forced_abort_has_passed_over() -> None:
    first.at(ROTATE, 8)
    sh("cp -r app.certs unused.certs")
    first.at("user add app --with-certificate --certificate-dir=unused.certs")
    first.remove(members.pop())
    assert "a machine that has left the cluster had the key" in first.at(f"{ABORT} --force")
    assert read_with("app.certs", first) == "kept"
    assert re.search(r"app +certificate \w+ is not renewed", first.at(ROTATE, 8))
    first.at("user add app --with-certificate --certificate-dir=unused.certs")
    sh("cp -rT unused.certs app.certs")
    assert "Done." in first.at(ROTATE)
    assert "cannot be undone" in first.at(ABORT, 1)
    assert read_with("app.certs", first) == "kept"


first, second, third = members = three()
app = first.add_user("app")
first.ctl("put db kept")
old_ca = {name: (first.dir / "pki" / name).read_text() for name in ("ca.pem", "ca.key")}
says(f"{first.env} cairnctl {ABORT}", "no such CA rotation", 1)
a_ca_that_has_not_signed_is_dropped_without_the_frozen_member()

flags = f"--continuous --interval=200ms --with-authority --recipient={RECIPIENT}"
backup = start(f"{first.env} cairnctl backup backup {flags}", "backup")
renew_under_a_new_ca()
during_rotation = save("rotating")
an_abort_waits_for_a_member_that_is_down()
an_abort_waits_for_the_clients_of_the_new_ca()
save("aborted")
stop(backup)
a_point_of_the_rotation_does_not_bring_its_ca_back(during_rotation)
an_abort_goes_on_after_a_restore_of_a_snapshot("rotating.db")
an_abort_goes_on_after_a_restore_of_a_snapshot("aborting.db")
the_next_rotation_names_a_client_that_a_forced_abort_has_passed_over()
