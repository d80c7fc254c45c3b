# SPDX-License-Identifier: Apache-2.0
"""`cairn init` over a member without TLS, such as that of the package or of the tutorial.

Holds     nothing of that member stays behind that would grant access, or hold up an erasure.
"""

from machines import Machine
from support import says, sh, until


def stopped_open_member(*lines: str) -> Machine:
    member = Machine()
    url = f"http://{member.address}"
    keys = [f"name: {member.name}", f"data-dir: {member.dir}/data", f"initial-cluster: {member.name}={url}:2380"]
    keys += [f"{key}-client-urls: {url}:2379" for key in ("listen", "advertise")]
    keys += [f"{key}-peer-urls: {url}:2380" for key in ("listen", "initial-advertise")]
    member.dir.mkdir()
    (member.dir / "cairn.yml").write_text("\n".join(keys))
    member.power_on()
    client = f"cairnctl --endpoints={url}:2379"
    until("the member", lambda: "is healthy" in sh(f"{client} endpoint health", None))
    for line in lines:
        sh(f"{client} {line}")
    member.stop()
    return member


def only_a_store_that_has_never_had_a_key_is_deleted() -> None:
    for lines, old_stores in ([], 0), (["put k v", "del k"], 1):
        member = stopped_open_member(*lines).init()
        assert len(list((member.dir / "data").glob("member.before-*"))) == old_stores, lines
        member.kill()


def a_password_from_a_time_without_authentication_grants_nothing() -> None:
    member = stopped_open_member("user add root:test", "user add app --no-password")
    says(member.init_line("--keep-data"), "but not their passwords: app and root")
    assert "authentication failed" in member.at("--user=root:test get k", None)
    member.kill()


only_a_store_that_has_never_had_a_key_is_deleted()
a_password_from_a_time_without_authentication_grants_nothing()
