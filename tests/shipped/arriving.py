# SPDX-License-Identifier: Apache-2.0
"""docs/migrating.md: an etcd with users moves into a cluster of `cairn init`, while a client writes to it.

Owns      the third argument, which is etcd.
Holds     the users of both sides work afterwards, and no acknowledged write is missing. A cluster from the files of
          an etcd that still runs reports it.
"""

import sys
from pathlib import Path

from machines import Machine
from support import get, says, sh, start, until

URL = "http://127.0.0.1:5379"
SOURCE = f"cairnctl --endpoints={URL}"
FROM = f"--from={URL} --from-user=root:secret"

start(f"{sys.argv[3]} --listen-client-urls={URL} --advertise-client-urls={URL} --bcrypt-cost=4", "etcd")
until("etcd", lambda: b"true" in get(f"{URL}/health"))
sh(f"{SOURCE} user add root:secret; {SOURCE} user grant-role root root; {SOURCE} user add shop:other")
sh(f"{SOURCE} role add shop; {SOURCE} role grant-permission shop readwrite /shop/ --prefix")
sh(f"{SOURCE} user grant-role shop shop; {SOURCE} auth enable")
writes = f"while {SOURCE} --user=shop:other put /shop/$((++n)) v &>/dev/null; do echo /shop/$n; done"
writer = start(f"bash -c '{writes}'", "written")

first = Machine()
follower = start(f"env ETCDCTL_FROM_PASSWORD=secret {first.init_line(f'--from {URL} --from-user root')}", "init")
until("the copy", lambda: "following:" in Path("init.log").read_text())
second = Machine().join(first)
Machine().join(second)
assert "closed" in second.findings()
own = second.add_user("own")
second.at("user add shop --with-certificate")
print(second.at(f"migrate live {FROM} --cut-over"))
writer.wait()
assert follower.wait() == 0, Path("init.log").read_text()
assert "secret" not in Path("init.log").read_text()
print(second.at(f"migrate verify {FROM}"))

shop = f"cairnctl --endpoints={first.address}:2379 --cacert=shop.certs/ca.pem"
shop += " --cert=shop.certs/client.pem --key=shop.certs/client.key"
written = set(Path("written.log").read_text().split())
assert written and written <= set(sh(f"{shop} get --prefix /shop/ --keys-only").split())
says(f"{shop} put /other v", "permission denied", 1)
says(f"cairnctl --endpoints={first.address}:2379 {own} put /other v", "OK")
assert first.at("--user=root:secret put k v") == "OK" and not first.findings().keys() - {"slow-disk"}
assert "etcd renews no certificate" in second.at("migrate to-etcd back")
assert sorted(path.name for path in Path("back").iterdir()) == ["m1", "m2", "m3"]

sh(f"{SOURCE} --user=root:secret snapshot save etcd.db; cp -r default.etcd copied.etcd")
for source in "etcd.db", "copied.etcd":
    beside = Machine()
    says(beside.init_line(f"--from {source}"), "may still run, at\n  http://localhost:2380")
    until("the finding", lambda: "other-cluster" in beside.findings())  # noqa: B023
    beside.kill()
