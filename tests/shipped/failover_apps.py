# SPDX-License-Identifier: Apache-2.0
"""Takes kube-controller-manager, Patroni and a dead holder's lease through one fault, and prints JSON.

Owns      these programs. The directories of Kubernetes and Patroni follow the arguments of faults.py.
Holds     they have all endpoints and their default timeouts. The fault hits the member that Patroni has chosen.
Never     judges the result.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

from apiserver import write_kubeconfig
from faults import CAIRNCTL, OWN_ADDRESS, ROLE, Member, find_leader, members, others_than, suffer
from postgres import Patroni
from support import sh, start, until

KUBERNETES, PATRONI = sys.argv[-2:]
FAULT_S = 300
DEAD_LEASE_S = 30
CURL = "curl -sk -H 'Authorization: Bearer test' https://127.0.0.1:6443"


def start_controller_manager() -> "subprocess.Popen[bytes]":
    """It exits if it loses its leadership."""
    sh("openssl genrsa -out sa.key; echo test,admin,1,system:masters >tokens")
    start(
        f"{KUBERNETES}/kube-apiserver --etcd-servers={','.join(member.url for member in members)} --cert-dir=."
        f" --bind-address=127.0.0.1 --advertise-address={OWN_ADDRESS} --token-auth-file=tokens"
        " --service-account-key-file=sa.key --service-account-signing-key-file=sa.key --service-account-issuer=test",
        "apiserver",
    )
    until("kube-apiserver", lambda: sh(f"{CURL}/readyz", None) == "ok")
    write_kubeconfig()
    flags = "--kubeconfig=kubeconfig --secure-port=0 --controllers=serviceaccount"
    manager = start(f"{KUBERNETES}/kube-controller-manager {flags}", "manager")
    until("its leadership", lambda: "acquired lease" in Path("manager.log").read_text())
    return manager


def ctl(member: Member) -> str:
    return f"{CAIRNCTL} --endpoints={member.url} --command-timeout=20s"


manager = start_controller_manager()
patroni = Patroni(PATRONI, "patroni")
patroni.start({"hosts": [f"{member.address}:2379" for member in members]})
chosen = re.findall(r"Selected new etcd server (\S+)", patroni.log())[-1]
(sick,) = (member for member in members if member.url == chosen)
neighbour, witness = others_than(sick)
leader = neighbour if ROLE == "follower" else sick
leader_id = json.loads(sh(f"{ctl(leader)} get k -w json"))["header"]["member_id"]
sh(f"{ctl(find_leader())} move-leader {leader_id:x}")

lease = json.loads(sh(f"{ctl(witness)} lease grant {DEAD_LEASE_S} -w json"))["ID"]
sh(f"{ctl(witness)} put dead holder --lease={lease:x}")
last_look = f"sleep {FAULT_S}; {ctl(witness)} get dead --consistency=s"
observer = subprocess.Popen(["sh", "-c", last_look], stdout=subprocess.PIPE, text=True)
suffer(sick, leader, observer)
results = {
    "kube-controller-manager leads": manager.poll() is None,
    "Patroni stays primary": patroni.has_stayed_primary(),
    "the dead lease ends": observer.returncode == 0 and not observer.communicate()[0],
}
print(json.dumps(results))
