# SPDX-License-Identifier: Apache-2.0
"""docs/upgrading.md: a cluster of the first `cairn init` is upgraded member by member, and gains all that is new.

Owns      the arguments after the programs: the directory with that release, and the daemon of the last release,
          through which the upgrade must go.
Holds     clients keep their files until the operator changes the authority.
"""

import json
import shutil
import sys
from pathlib import Path

from machines import Machine, Writer, endpoints_of, three
from support import get, sh, start, until

NEW = Path(sys.argv[1]), Path(sys.argv[2])
OLD = Path(sys.argv[3], "cairn"), Path(sys.argv[3], "cairnctl")
LAST = Path(sys.argv[4]), Path(sys.argv[4]).with_name("cairnctl")


def install(programs: tuple[Path, Path]) -> None:
    sh(f"ln -sf {programs[0]} bin/cairn; ln -sf {programs[1]} bin/cairnctl")


def works(flags: str) -> bool:
    return sh(f"cairnctl {flags} --endpoints={endpoints_of(members)} --command-timeout=3s put k v", None) == "OK"


install(OLD)
first, second, third = members = three()
app, gone = first.add_user("app"), first.add_user("gone")
removed = Machine().join(first)
shutil.copytree(removed.dir / "pki", "stolen")
stolen = "--cacert=stolen/ca.pem --cert=stolen/root.pem --key=stolen/root.key"
first.ctl(f"member remove {removed.name}")

writer = Writer(members, app)
install(LAST)
for member in third, first, second:
    sh(f"{third.env} cairnctl setting set max-request-bytes 2MB", 1)
    member.stop()
    # The config file of the package has this line.
    sh(f"echo 'enable-console: true' >>{member.dir}/cairn.yml")
    member.start()
install(NEW)
for member in members:
    member.stop()
    member.start()
# A write that a member had when it stopped is in doubt.
writer.end(failures_max=6)
assert works(app) and works(gone)

until("settings", lambda: "is 3GB now" in first.at("setting set quota-backend-bytes 3GB", None))
fourth = Machine().join(second)
quota = json.loads(fourth.at("setting list --json"))["settings"]["quota-backend-bytes"]
assert quota["members"][fourth.name] == "3000000000"
until("the whole context", lambda: fourth.address in first.at("ctx list -w json"))
shutil.copytree(fourth.dir / "pki", "fourth")
first.remove(fourth)
until("the removal", lambda: not works(stolen.replace("stolen", "fourth")))
first.at("user delete gone")
until("the deletion", lambda: not works(gone))
assert first.findings()["unrecorded-certificates"]["severity"] == "warning"

assert works(stolen), "only a new authority ends what was never recorded"
said = first.at("certificate rotate", 8)
print(said)
assert "app " in said and works(app)
first.at("user add app --with-certificate")
assert "restarted" in first.at("certificate rotate", 8) and works(app)
print(first.at("certificate rotate --force"))
until("the end of the old authority", lambda: not works(stolen.replace("stolen/ca", "app.certs/ca")))
until("the new authority", lambda: works(app))
until("health", lambda: not first.findings())

start(f"{first.env} cairnctl console --json", "console")
until("an answer", lambda: Path("console.log").read_text().endswith("\n"))
assert b"Healthy" in get(json.loads(Path("console.log").read_text())["url"])

for member in members:
    member.kill()
second.init(f"--from {second.dir} --accept-loss missing-voters")
assert len(first.join(second).voters()) == 2 and len(third.join(second).voters()) == 3 and works(app)
print("the upgraded cluster has settings, revocation, a new authority and a recovery")
