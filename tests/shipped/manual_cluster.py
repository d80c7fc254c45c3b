# SPDX-License-Identifier: Apache-2.0
"""The manual's procedures for the ordinary life of a cluster of `cairn init`."""

import json
import re

from clusters import findings, is_healthy, revision, token_in
from reader import Shell, machines
from typist import section

m1, m2, m3, m4 = machines(1, 2, 3, 4)
root = Shell(m1.host, "root")


def as_client(certs: str) -> str:
    files = f"--cacert {certs}/ca.pem --cert {certs}/client.pem --key {certs}/client.key"
    return f"sudo etcdctl --endpoints https://10.0.0.1:2379 {files}"


with section("diagnosing.md#test-disk-fsync-latency-before-you-install") as steps:
    # The findings and the exit code depend on the disk.
    assert "disk" in root.run(steps.take("cairnctl doctor"), status=None)

with section("cluster.md#create-a-three-node-cluster") as steps:
    output = m1.run(steps.take("sudo cairn init"))
    output = m2.run(steps.take("sudo cairn join 10.0.0.1"), token_in(output))
    m3.run(steps.take("sudo cairn join 10.0.0.2"), token_in(output))
    m2.run(steps.take("sudo cairnctl status"))
    m1.run(steps.take("sudo cairnctl user add"))
    m1.run(f"{as_client('kubernetes.certs')} put /registry/k v")

with section("operating.md#change-the-log-level-at-runtime") as steps:
    m4.run("etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl auth enable")
    login = """curl -s localhost:2379/v3/auth/authenticate -d '{"name":"root","password":"secret"}'"""
    m4.run("TOKEN=" + json.loads(m4.run(login))["token"])
    for shell, start in (m4, "curl"), (m3, "PKI="):
        assert "debug" not in shell.run("sudo journalctl -ocat -u cairn")
        shell.run(steps.take(start))
        shell.until("sudo journalctl -ocat -u cairn", "debug")
    m4.run("etcdctl --user root:secret auth disable")

with section("cluster.md#change-a-members-ip-address-or-port") as steps:
    m3.host.renumber(7)
    m3.run(steps.take("sudo cairn join"), token_in(m2.run(steps.take("sudo cairn token"))))
    m1.says("sudo cairnctl member list", f"https://{m3.host.address}:2380")
    is_healthy(m1)

with section("cluster.md#add-or-remove-a-member") as steps:
    on_member, on_new_machine = steps.take("sudo cairn token").lines()
    m4.run(on_new_machine, token_in(m1.run(on_member)))
    m1.until(steps.take("sudo cairnctl member remove"), "removed from")
    is_healthy(m1)
    assert "m3" not in m1.run("sudo cairnctl member list")

with section("cluster.md#cluster-wide-settings") as steps:
    m1.says(steps.take("sudo cairnctl setting set"), "8GB")

with section("clients.md#connect-with-tls-and-a-client-certificate") as steps:
    m1.run(steps.take("sudo cairnctl user add"))
    m1.copy_to(m3, "app.certs")
    m3.says(steps.take("etcdctl"), "OK")

with section("audit.md#enable-the-audit-log") as steps:
    root.run(steps.take("cairnctl setting set"))
    root.until("cairnctl put audited v; cat /var/lib/cairn/audit.log", "audited")

with section("diagnosing.md#web-console") as steps:
    console = m1.start(steps.take("sudo cairnctl console"))
    url = console.prints(r"(http://127\.0\.0\.1:\S+)\s")[1]
    m1.says(f"curl -sfL '{url}'", "<html")
    console.interrupt()

with section("cluster.md#certificate-expiry-and-renewal") as steps:
    before = m1.run("sudo cat kubernetes.certs/client.pem")
    m1.run(steps.take("sudo cairnctl user add"))
    assert m1.run("sudo cat kubernetes.certs/client.pem") != before

with section("cluster.md#revoke-a-certificate") as steps:
    listing, revocation = steps.take("sudo cairnctl certificate list").lines()
    m1.run(revocation, {"d33c5861": re.findall(r"(?m)^([0-9a-f]{8}) .*\bapp\b", m1.run(listing))[0]})
    m1.run(f"{as_client('app.certs')} --command-timeout=1s get /app/greeting", status=1)

with section("cluster.md#rotate-the-ca") as steps:
    m1.run("sudo cp -r kubernetes.certs old.certs")
    m1.run(steps.take("sudo cairnctl certificate rotate-ca"), status=8)
    m1.run(steps.take("sudo cairnctl user add"))
    m1.run(steps.take("sudo cairnctl certificate rotate-ca"))
    m1.run(steps.take("sudo cairnctl user add"))
    assert "rotation-unfinished" not in findings(m1)
    m1.run(f"{as_client('kubernetes.certs')} get /registry/k")
    m1.run(f"{as_client('old.certs')} --command-timeout=1s get /registry/k", status=1)

with section("cluster.md#abort-a-ca-rotation") as steps:
    m1.run("sudo cairnctl certificate rotate-ca", status=8)
    m1.run("sudo cairnctl user add kubernetes --with-certificate")
    m1.run("sudo cp -r kubernetes.certs aborted.certs")
    m1.run(steps.take("sudo cairnctl certificate rotate-ca --abort"), status=8)
    m1.run(steps.take("sudo cairnctl user add"))
    m1.run(steps.take("sudo cairnctl certificate rotate-ca --abort"))
    assert "rotation-unfinished" not in findings(m1)
    m1.run(f"{as_client('kubernetes.certs')} get /registry/k")
    m1.run(f"{as_client('aborted.certs')} --command-timeout=1s get /registry/k", status=1)

with section("operating.md#erasing-deleted-values") as steps:
    search = "sudo grep -rl a-secret-value /var/lib/cairn"
    for shell in m1, m2, m4:
        shell.run("sudo sh -c 'rm -rf /var/lib/cairn/member.before-*'")
    root.run("cairnctl put /secrets/k a-secret-value")
    m1.run(search)
    root.run(steps.take("cairnctl del"))
    current = {"15": revision(m1)}
    for start in "cairnctl get", "cairnctl compact", "cairnctl defrag":
        root.run(steps.take(start), current)
    for shell in m1, m2, m4:
        shell.run(search, status=1)

with section("recovery.md#renew-an-expired-certificate") as steps:
    m1.run(steps.take("sudo cairnctl user add"), {"NAME": "app"})
    m1.says(f"{as_client('app.certs')} get /app/greeting", "hello")

with section("recovery.md#revoke-a-compromised-key-token-or-disk") as steps:
    listing, revocation = steps.take("sudo cairnctl certificate list").lines()
    m1.run(revocation, {"ID": re.findall(r"(?m)^([0-9a-f]{8}) .*\bapp\b(?!.*revoked)", m1.run(listing))[0]})
    m1.run(f"{as_client('app.certs')} --command-timeout=1s get /app/greeting", status=1)
    token = token_in(m1.run("sudo cairn token"))
    m1.run(steps.take("sudo cairn token --revoke"))
    m3.run("sudo cairn join 10.0.0.1 --token cairn1-…", token, status=1)
    m1.run(steps.take("sudo cairnctl member remove"), {"m3": "m4"})
    assert "m4" not in m1.run("sudo cairnctl member list")
