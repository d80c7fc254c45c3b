# SPDX-License-Identifier: Apache-2.0
"""Measures one fault with etcd's Go client, and prints the result as JSON.

Owns      the client. Its program, from tests/clients/failover, follows the arguments of faults.py.
Never     judges the result.
"""

import subprocess
import sys

from faults import IS_SECURE, ROLE, SETUP, find_leader, members, others_than, suffer

leader = find_leader()
sick = others_than(leader)[0] if ROLE == "follower" else leader
endpoints = ",".join(member.url for member in ([sick] if SETUP == "one-endpoint" else members))
arguments = [sys.argv[-1], f"--endpoints={endpoints}", f"--certificates={'certs' if IS_SECURE else ''}"]
client = subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True)
assert client.stdout and client.stdout.readline(), "the client did not start"
suffer(sick, leader, client)
assert client.returncode == 0, "the client has failed"
print(client.stdout.read().strip())
