# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: a cluster under load outlives five generations of its certificates, and its first machine.

Owns      the third argument, which is their time in seconds.
Holds     no request fails.
"""

import sys
import time

from machines import Machine, Writer
from support import sh, until

TTL_S = int(sys.argv[3])


def run_for(generations: int, machine: Machine) -> None:
    for _ in range(generations):
        sh(f"cp {machine.dir}/pki/peer.pem old.pem")
        end = time.time() + TTL_S
        while time.time() < end:
            time.sleep(0.5)
        until("the end of a certificate", lambda: "will expire" in sh("openssl x509 -in old.pem -checkend 0", None))


first = Machine("--leader-priority=-1").init(f"--certificate-ttl={TTL_S}s")
second = Machine().join(first)
third = Machine().join(second)
until("the lead leaves the small machine", lambda: not first.leads())
writer = Writer([second, third])
run_for(2, second)
first.kill()
run_for(3, second)
# Its certificates have ended while it was off. It makes new connections to both others.
first.init()
assert first.ctl("put back again") == "OK"
assert len(Machine().join(third).voters()) == 4
writer.end()
