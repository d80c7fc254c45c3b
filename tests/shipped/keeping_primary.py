# SPDX-License-Identifier: Apache-2.0
"""docs/http.md: Patroni keeps its primary on a cluster of `cairn init`, with a certificate alone and with a password.

Owns      the third argument, which is the directory of Patroni's packages.
Holds     neither leader key is lost through a rolling restart, or through the renewal and expiry of all certificates.
"""

import json
import sys

from machines import Machine
from postgres import NOBODY, Patroni
from support import sh, until

# Patroni starts within this time, and the test then outlives the first certificates.
CERTIFICATE_TTL_S = 120
LEADS = "the leader with the lock"


def issue_certificate(patroni: Patroni, user: str, flags: str = "") -> None:
    first.at(f"user add {user} --with-certificate {flags}")
    # The rename keeps Patroni from reading half a file.
    sh(f"install -o {NOBODY} -m 600 -D -t {patroni.home}/new {user}.certs/*; mv {patroni.home}/new/* {patroni.home}")


def start_patroni(patroni: Patroni, login: dict[str, str]) -> None:
    """The user of the same name as the scope may use only the keys of that scope."""
    user = patroni.scope
    first.at(f"role add {user}")
    first.at(f"role grant-permission {user} readwrite /service/{user}/ --prefix")
    first.at(f"user grant-role {user} {user}")
    hosts = [f"{member.address}:2379" for member in members]
    files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client.key"}
    patroni.start({"protocol": "https", "hosts": hosts, **files, **login})


def leader_key(patroni: Patroni) -> tuple[int, int]:
    (pair,) = json.loads(first.at(f"get /service/{patroni.scope}/leader -w json"))["kvs"]
    return pair["create_revision"], pair["lease"]


def check(step: str) -> None:
    """Waits for another round of each Patroni, in which it renews its lease."""
    rounds = {patroni: patroni.log().count(LEADS) for patroni in leader_keys}
    until("a round of each Patroni", lambda: all(patroni.log().count(LEADS) > n for patroni, n in rounds.items()))
    for patroni, key in leader_keys.items():
        assert patroni.has_stayed_primary() and leader_key(patroni) == key, f"{step}:\n{patroni.log()}"
    print(f"both primaries are kept after {step}")


def restart_each_member() -> None:
    for member in members:
        member.stop()
        check(f"the stop of {member.name}")
        member.start()
        until(f"a write through {member.name}", lambda member=member: member.ctl("put k v", None) == "OK")
    check("a rolling restart")


def has_expired(certificate: str) -> bool:
    return "will expire" in sh(f"openssl x509 -in {certificate} -checkend 0", None)


first = Machine().init(f"--certificate-ttl={CERTIFICATE_TTL_S}s")
second = Machine().join(first)
members = [first, second, Machine().join(second)]
with_certificate, with_password = Patroni(sys.argv[3], "certified"), Patroni(sys.argv[3], "logged-in")
# The user `guest` has no role, so only the password can give the second Patroni its permissions.
holders = {with_certificate: "certified", with_password: "guest"}
for patroni, holder in holders.items():
    issue_certificate(patroni, holder, f"--certificate-ttl={CERTIFICATE_TTL_S}s")
sh(f"mkdir old; cp {members[-1].dir}/pki/server.pem old; cp -r *.certs old")
first.at("user add logged-in:secret")
start_patroni(with_certificate, {})
start_patroni(with_password, {"username": "logged-in", "password": "secret"})
leader_keys = {patroni: leader_key(patroni) for patroni in holders}

for patroni, holder in holders.items():
    issue_certificate(patroni, holder)
check("the renewal of the clients' certificates")
for name in "server.pem", "certified.certs/client.pem", "guest.certs/client.pem":
    until(f"the expiry of {name}", lambda: has_expired(f"old/{name}"), 2 * CERTIFICATE_TTL_S, 1)
check("the expiry of the first certificates")
# Each Patroni must now connect again, with its new certificate, to members that have renewed theirs.
restart_each_member()
for patroni in holders:
    assert "Leader" in patroni.ctl("list")
