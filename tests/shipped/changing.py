# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: settings belong to the cluster, members move, and no clock locks anyone out.

Holds     contexts and printed flags follow the members.
Never     revokes: revoking.py does.
"""

import json
from typing import Any

from machines import Machine, Writer, endpoints_of
from support import says, sh, until

QUOTA = "quota-backend-bytes"


def setting(machine: Machine, name: str) -> Any:
    return json.loads(machine.at("setting list --json"))["settings"][name]


def a_new_member_has_the_settings() -> None:
    assert int(setting(first, QUOTA)["value"]) > 0
    says(f"{first.env} cairnctl setting set {QUOTA} 3GB max-request-bytes 200kB", f"{QUOTA} is 3GB now")
    says(f"{first.env} cairnctl setting set quota-backend-byte 1GB", f"did you mean {QUOTA}", 1)
    says(f"{first.env} cairnctl setting set {QUOTA} 9GB auto-compaction-retention soon", "write a time", 1)
    first.at("setting set audit-log audit.log")
    second.join(first)
    third.join(second)
    assert setting(third, QUOTA)["members"] == {machine.name: "3000000000" for machine in (first, second, third)}
    sh("head -c 300000 /dev/zero | tr '\\0' x >large")
    assert "too large" in third.ctl("put k <large", 1)
    third.ctl("put audited v")
    until("a line in the audit log", lambda: sh(f"grep -l audited {third.dir}/data/audit.log", None).endswith(".log"))
    says(f"{first.env} cairnctl setting unset audit-log", "restart them")
    first.stop()
    first.start()
    assert "audit-log" in first.findings()["settings-differ"]["cause"]
    for machine in second, third:
        machine.stop()
        machine.start()
    until("one set of settings", lambda: not first.findings())
    print(first.at("setting list"))


def a_flag_of_a_member_overrules_and_is_named() -> None:
    third.stop()
    sh(f"cp {third.dir}/cairn.yml before.yml; echo '{QUOTA}: 5000000000' >>{third.dir}/cairn.yml")
    third.start()
    says(f"{first.env} cairnctl status", f"the members differ in {QUOTA}", 8)
    assert setting(first, QUOTA)["overruled_by"] == [third.name]
    third.stop()
    sh(f"cp before.yml {third.dir}/cairn.yml")
    third.start()


def contexts_and_printed_flags_follow_the_members() -> None:
    everyone = endpoints_of([first, second, third])
    says(f"{first.env} cairnctl user add ann --with-certificate", f"--endpoints={everyone}\n")
    first.kill()
    until("the verdict of the others", lambda: "member-down" in first.findings())
    first.start()


def a_member_moves_and_gets_more_names() -> None:
    writer = Writer([first, third])
    says(second.join_line(first).replace(f"={second.address}", "=198.18.9.9"), "cannot move", 1)
    second.flags = second.flags.replace(second.address, "127.0.2.2")
    second.address = "127.0.2.2"
    assert second.join(first).ctl("put moved yes") == "OK"
    # A write that the member had when it stopped is in doubt.
    writer.end(failures_max=1)
    until("the new address in a context", lambda: second.address in first.at("ctx list -w json"))
    first.at("setting set certificate-hosts 127.0.3.3")
    names = f"openssl x509 -noout -ext subjectAltName -in {third.dir}/pki/server.pem"
    until("the balancer's name", lambda: "127.0.3.3" in sh(names))


def a_mistyped_address_can_be_corrected() -> None:
    alone = Machine()
    sh(alone.init_line().replace(f"={alone.address}", "=127.0.7.7"))
    assert Machine().join(alone.init()).voters() == alone.voters()


def no_clock_locks_anyone_out() -> None:
    for offset in "+400d", "-400d":
        founder, joiner = Machine(), Machine()
        wrong = f"DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0 LD_PRELOAD={FAKETIME} FAKETIME={offset}"
        sh(f"{wrong} {founder.init_line()}")
        founder.stop()
        assert founder.init().ctl("put right time") == "OK"
        assert len(joiner.join(founder).voters()) == 2
        founder.kill()
        joiner.kill()


FAKETIME = sh("ls /usr/lib/*/faketime/libfaketimeMT.so.1")
first, second, third = Machine().init(), Machine(), Machine()
a_new_member_has_the_settings()
a_flag_of_a_member_overrules_and_is_named()
contexts_and_printed_flags_follow_the_members()
a_member_moves_and_gets_more_names()
a_mistyped_address_can_be_corrected()
no_clock_locks_anyone_out()
