# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: certificates and tokens are listed and revoked, the authority is kept, and the console opens.

Holds     what is revoked loses its rights at every member, also on an open connection.
Never     changes the authority: outliving.py does.
"""

import json
import shutil
import urllib.error
from pathlib import Path
from typing import Any

from machines import Machine, endpoints_of, three
from support import get, says, sh, start, until


def keys_of(user: str) -> list[Any]:
    return [key for key in json.loads(first.at("certificate list --json"))["keys"] if key["name"] == user]


def is_shut_out(flags: str, members: list[Machine]) -> bool:
    lines = [f"cairnctl {flags} --endpoints={member.address}:2379 --command-timeout=2s put k v" for member in members]
    return all(sh(line, None) != "OK" for line in lines)


def lock_request(lease: int) -> bytes:
    """Returns the gRPC frame of a request for the lock `lock`."""
    varint = bytes([*(lease >> shift & 0x7F | 0x80 for shift in range(0, 56, 7)), lease >> 56])
    message = b"\x0a\x04lock\x10" + varint
    return len(message).to_bytes(5, "big") + message


def a_revoked_certificate_loses_its_open_watch() -> None:
    ann = first.add_user("ann")
    watcher = start(f"cairnctl {ann} --endpoints={third.address}:2379 watch secret", "watch")
    until("the watch", lambda: first.ctl("put secret before") and "before" in Path("watch.log").read_text())
    says(f"{first.env} cairnctl certificate revoke {keys_of('ann')[0]['id'][:8]}", "of user ann revoked")
    until("the revocation", lambda: is_shut_out(ann, members))
    first.ctl("put secret after")
    assert "after" in third.ctl("get secret") and "after" not in Path("watch.log").read_text().split()
    watcher.kill()
    first.at("user add ann --with-certificate")
    assert sorted(key["revocation"] for key in keys_of("ann")) == ["", "revoked"]
    assert not is_shut_out(ann, members)


def a_deleted_user_stays_out_when_its_name_returns() -> None:
    bob = first.add_user("bob")
    first.at("user delete bob")
    first.add_user("bob", "--certificate-dir=other")
    until("the deletion", lambda: is_shut_out(bob, members))


def a_revoked_certificate_writes_nothing_through_a_member_whose_disk_hangs() -> None:
    dan = first.add_user("dan")
    sick, sound = sorted(members, key=Machine.leads)[:2]
    at_sick = f"cairnctl {dan} --endpoints={sick.address}:2379 --command-timeout=2s"
    until("the new user", lambda: sh(f"{at_sick} put k v", None) == "OK")
    key_id = keys_of("dan")[0]["id"]
    sound.ctl("put lock/holder v")
    Path("request").write_bytes(lock_request(int(sound.ctl("lease grant 3600").split()[1], 16)))
    curl = f"curl --http2 {dan.replace('=', ' ')} -H content-type:application/grpc -H te:trailers"
    waiter = start(f"{curl} --data-binary @request https://{sick.address}:2379/v3lockpb.Lock/Lock", "waiter")
    until("the waiter", lambda: len(sick.ctl("get lock/ --prefix --keys-only").split()) == 2)
    pid = int((sick.dir / "member.pid").read_text())
    hang = start(f"strace -f -p {pid} -e trace=fdatasync -e inject=fdatasync:delay_enter=600s", "hang")
    until("strace", lambda: "attached" in Path("hang.log").read_text())
    until("the hang", lambda: sound.ctl("put k v") and "disk-hung" in sound.ctl("status --json", None))
    sound.ctl(f"certificate revoke {key_id}")
    sh(f"{at_sick} role add late", None)
    # The member's own cleanup does not wait for the revocation.
    waiter.kill()
    until("the waiter's key is gone", lambda: sound.ctl("get lock/ --prefix --keys-only").split() == ["lock/holder"])
    hang.kill()
    until("the recovery", lambda: sick.ctl("role add after-the-hang", None).endswith(("created", "exists")))
    assert "late" not in sound.ctl("role list").split()


def an_ending_certificate_is_found_and_the_advice_works() -> None:
    first.add_user("eve", "--certificate-ttl=2d")
    step = first.findings()["client-certificate-ends"]["next_step"]
    sh(f"{first.env} {step.split('`')[1]}")
    assert "client-certificate-ends" not in first.findings()
    says(f"cairn cert renew --dir={first.dir}/pki", "renews its own certificates", 1)


def passwords_are_set_or_refused() -> None:
    sh(f"echo secret | {first.env} cairnctl user passwd root --interactive=false")
    assert first.at("--user=root:secret put k v") == "OK"
    says(f"echo secret | {first.env} cairnctl user passwd ann --interactive=false", "cannot get one", 1)


def tokens_are_listed_and_withdrawn() -> None:
    token = first.token()
    listed = json.loads(sh(f"cairn token --dir={first.dir} --list --json"))["tokens"]
    assert token[-20:] not in str(listed) and len(listed) > 1
    says(f"cairn token --dir={first.dir} --revoke={token}", "Withdrew 1 token")
    sh(Machine().join_line(first, token), 1)


def the_console_opens_only_at_its_address() -> None:
    console = start(f"{first.env} cairnctl console --json", "console")
    until("its address", lambda: Path("console.log").read_text().endswith("\n"))
    url = json.loads(Path("console.log").read_text())["url"]
    assert b"all 3 members are up" in get(url) and b"ann" in get(f"{url}access")
    assert f"https://{third.address}:2379".encode() in get(f"{url}members")
    base = url.rsplit("/", 2)[0]
    for wrong in f"{base}/", f"{base}/console/", f"{base}/{'0' * 32}/", f"{url}../metrics", f"{url}%2e%2e/metrics":
        try:
            raise AssertionError(f"{wrong} gives {get(wrong)!r}")
        except urllib.error.HTTPError as error:
            assert error.code == 404
    first.kill()
    until("a page of another member", lambda: f"{first.name} is down".encode() in get(url))
    first.start()
    console.terminate()
    assert console.wait() == 0


def a_removed_machine_is_root_no_more() -> None:
    shutil.copytree(third.dir / "pki", "stolen")
    third.remove(third)
    until(
        "the removal",
        lambda: is_shut_out("--cacert=stolen/ca.pem --cert=stolen/root.pem --key=stolen/root.key", members),
    )
    until("the end of its key", lambda: not (third.dir / "pki/ca.key").exists())
    sh(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=root -keyout own.key"
        " -out own.pem -CA stolen/ca.pem -CAkey stolen/ca.key -addext basicConstraints=CA:FALSE"
    )
    assert is_shut_out("--cacert=stolen/ca.pem --cert=own.pem --key=own.key", members)
    peer = f"curl -sS --cacert stolen/ca.pem https://{first.address}:2380/members"
    assert first.name not in sh(f"{peer} --cert stolen/peer.pem --key stolen/peer.key", None)
    print(first.at("certificate list"))


def a_saved_authority_is_used() -> None:
    first.at("snapshot save last.db")
    anew = Machine()
    sh(f"mkdir -p {anew.dir}/pki; cp {first.dir}/pki/ca.* {anew.dir}/pki")
    anew.init("--from last.db --accept-loss running-source")
    sh(f"cmp {first.dir}/pki/ca.key {anew.dir}/pki/ca.key")
    ann = "--cacert=ann.certs/ca.pem --cert=ann.certs/client.pem --key=ann.certs/client.key"
    says(f"cairnctl {ann} --endpoints={endpoints_of([anew])} get secret", "after")
    assert is_shut_out(ann.replace("ann.", "bob."), [anew])


first, second, third = members = three()
a_revoked_certificate_loses_its_open_watch()
a_deleted_user_stays_out_when_its_name_returns()
an_ending_certificate_is_found_and_the_advice_works()
passwords_are_set_or_refused()
tokens_are_listed_and_withdrawn()
the_console_opens_only_at_its_address()
a_revoked_certificate_writes_nothing_through_a_member_whose_disk_hangs()
a_removed_machine_is_root_no_more()
a_saved_authority_is_used()
