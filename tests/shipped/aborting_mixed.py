# SPDX-License-Identifier: Apache-2.0
"""A CA rotation that 0.3.0 has begun can be aborted after the upgrade of the last member, and not before.

Owns      the argument after the programs: the directory with 0.3.0.
Holds     a refused abort names the older members, and changes nothing.
Never     interrupts an abort: aborting.py does.
"""

import json
import sys

from machines import Machine, three
from support import says, sh, until

ABORT = "certificate rotate-ca --abort"


def install(cairn: str, cairnctl: str) -> None:
    sh(f"ln -sf {cairn} bin/cairn; ln -sf {cairnctl} bin/cairnctl")


def upgrade(member: Machine) -> None:
    member.stop()
    member.start()
    until("the upgraded member", lambda: all(other.ctl("put k v", None) == "OK" for other in members))


def authority() -> object:
    return json.loads(first.ctl("certificate list --json"))["authority"]


install(f"{sys.argv[3]}/cairn", f"{sys.argv[3]}/cairnctl")
first, second, third = members = three()
app = first.add_user("app")
first.at("certificate rotate", 8)
first.at("user add app --with-certificate")
sh("cp -r app.certs new.certs")

install(sys.argv[1], sys.argv[2])
upgrade(first)
upgrade(second)
before = authority()
for member in members:
    said = member.ctl(f"{ABORT} --force", 1)
    assert f"{third.name} runs 0.3.0" in said and f"{second.name} runs" not in said, said
assert authority() == before

upgrade(third)
until("the abort", lambda: "is not renewed" in first.at(ABORT, None))
first.at("user add app --with-certificate")
assert "The rotation is aborted" in first.at(ABORT)
for member in members:
    says(f"cairnctl {app} --endpoints={member.address}:2379 put k v", "OK")
    sh(f"cairnctl {app.replace('app.', 'new.')} --endpoints={member.address}:2379 --command-timeout=3s put k v", 1)
