# SPDX-License-Identifier: Apache-2.0
"""docs/cluster.md: machines found and join through kills, at once, beside a frozen member, and with refused tokens.

Holds     the cluster serves throughout, and no log has a token.
Never     uses the package: three_debians.py does.
"""

import json
import signal
import socket
import ssl
import subprocess
import time
from pathlib import Path

from machines import Machine, Writer
from support import member, says, sh, until

INIT_STEPS = ["Making", "Starting", "Turning"]
JOIN_STEPS = ["Asking", "Adding", "Starting", "Catching up", "Becoming a voter"]


def begin(line: str, step: str) -> "subprocess.Popen[str]":
    """Returns once the command has announced this step, or has ended because the step was done before."""
    command = subprocess.Popen(line.split(), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    assert command.stderr
    lines = []
    for said in command.stderr:
        if step in said:
            return command
        lines.append(said)
    assert command.wait() == 0, (step, lines)
    return command


def kill_at_each_step(line: str, steps: list[str]) -> None:
    for step in steps:
        for delay_s in 0, 0.01:
            command = begin(line, step)
            time.sleep(delay_s)
            command.kill()
            command.wait()


def ask(request: bytes) -> bytes:
    context = ssl.create_default_context(cafile=first.dir / "pki/ca.pem")
    # The token names the authority, and no host.
    context.check_hostname = False
    context.set_alpn_protocols(["cairn-join/1"])
    connection = socket.create_connection((first.address, 2380), source_address=("127.0.9.9", 0))
    with context.wrap_socket(connection, server_hostname=first.address) as stream:
        try:
            stream.sendall(request)
            return stream.recv(4096)
        except OSError:
            return b""


def tokens_are_refused() -> None:
    new, other, short = Machine(), Machine().init(), first.token("--token-ttl=1s")
    plain, expired_at, good = member("cairn", "plain", 3379), time.time() + 1, first.token()
    until("the end of a token", lambda: time.time() > expired_at)
    for line, words in [
        (new.join_line(first, used), "the token was used already"),
        (new.join_line(first, short), "the token has expired"),
        (new.join_line(first, good[:-1]), "the token is mistyped"),
        (new.join_line(other, good), "has another authority than the token"),
        (new.join_line(second, good), "it did not make this token"),
        (new.join_line(first, good).replace(first.address, "127.0.0.1:3380", 1), "is not the peer port of a cluster"),
    ]:
        says(line, words, 1)
        assert not sh(f"find {new.dir} -type f 2>/dev/null || true") and len(first.members()) == 2
    says(second.join_line(other), "has the authority of another cluster", 1)
    says("cairnctl --endpoints=127.0.0.1:3379 user add ann --with-certificate", "has no authority", 1)
    assert ask(b" " * 2000 + b"{}\n") == b""
    guess = json.dumps({"secret": [0] * 16, "claim": [0] * 16}).encode() + b"\n"
    answers = [ask(guess) for _ in range(45)]
    assert b"unknown" in answers[0] and sum(b"too-many-attempts" in answer for answer in answers) >= 5
    for token in used, short, good:
        sh(f"grep -rF -e {token} -e {token[-26:-6]} .", 1)
    plain.kill()
    other.kill()


def users_get_certificates() -> None:
    print(first.ctl("user add ann --with-certificate"))
    ann = f"cairnctl --endpoints={second.address}:2379 --cacert=ann.certs/ca.pem"
    ann += " --cert=ann.certs/client.pem --key=ann.certs/client.key"
    says(f"{ann} put k v", "permission denied", 1)
    says(f"{ann} user add root --with-certificate", "permission denied", 1)
    first.ctl("user grant-role ann root")
    old = Path("ann.certs/client.pem").read_text()
    assert "exists, and has a new" in second.ctl("user add ann --with-certificate")
    assert Path("ann.certs/client.pem").read_text() != old and sh(f"{ann} put k v") == "OK"
    curl = f"curl -sS --cacert ann.certs/ca.pem https://{first.address}:2380/members"
    says(f"{curl} --cert {second.dir}/pki/peer.pem --key {second.dir}/pki/peer.key", second.name)
    assert second.name not in sh(f"{curl} --cert ann.certs/client.pem --key ann.certs/client.key", None)


def one_of_several_addresses_is_asked_for() -> None:
    sh("ip link add one up type veth peer name two; ip link set two up")
    sh("ip address add 198.18.0.1/32 dev one; ip address add 198.18.0.2/32 dev two")
    line = "cairn init --dir=asking --client-port=4379 --peer-port=4380"
    until("both links", lambda: "NO-CARRIER" not in sh("ip link"))
    says(line, "198.18.0.2 (two)", 1)
    said = sh(f"echo 2 | HOME=asking script -qec '{line}' /dev/null")
    assert f"cairn join {said.split('  2  ')[1].split()[0]}:4380 --token" in said, said
    sh("kill $(cat asking/member.pid)")


first, second = Machine(), Machine()
kill_at_each_step(first.init_line(), INIT_STEPS)
assert first.init().voters() == [first.name]
writer, used = Writer([first]), first.token()
kill_at_each_step(second.join_line(first, used), JOIN_STEPS)
says(second.join_line(first, used), "Two outlive no failure")
says(f"{second.env} cairnctl auth status", "Authentication Status: true")
says(second.join_line(first, used) + " --leader-priority=3", "is set up already", 1)
tokens_are_refused()
users_get_certificates()
one_of_several_addresses_is_asked_for()

third, fourth = Machine(), Machine()
both = [subprocess.Popen(new.join_line(old).split()) for new, old in [(third, first), (fourth, second)]]
assert [command.wait() for command in both] == [0, 0]
voters = [first, second, third, fourth]
assert first.voters() == sorted(voter.name for voter in voters)
writer.end()

leader, fifth = next(voter for voter in voters if voter.leads()), Machine()
voters.remove(leader)
writer, command = Writer(voters), begin(fifth.join_line(leader), "Starting")
leader.kill()
assert command.wait() == 0 and fifth.name in fifth.voters()
# A write that the dead leader had is in doubt.
writer.end(failures_max=1)

fifth.kill()
sh(f"rm -r {fifth.dir}/data")
says(fifth.join_line(voters[0]), f"cairnctl member remove {fifth.name}", 1)
until("the removal", lambda: "removed" in voters[0].ctl(f"member remove {fifth.name}", None))
until("the removal of the leader", lambda: "removed" in voters[0].ctl(f"member remove {leader.name}", None))

frozen, sixth = next(voter for voter in voters[1:] if not voter.leads()), Machine()
writer = Writer([voter for voter in voters if voter is not frozen])
frozen.send_signal(signal.SIGSTOP)
assert sixth.name in sixth.join(voters[0]).voters()
writer.end()
frozen.send_signal(signal.SIGCONT)

says(fifth.join_line(voters[0]) + " --learner", "is a learner")
assert fifth.name not in fifth.voters() and fifth.ctl("put through learner") == "OK"

# docs/recovery.md: all machines are lost.
fifth.ctl("snapshot save last.db")
anew = Machine()
sh(f"cairnctl snapshot restore last.db --data-dir={anew.dir}/old.etcd; echo 'name: old' >{anew.dir}/cairn.yml")
says(f"cairn init {anew.flags}", "may hold keys. Nothing was changed", 1)
assert Machine().join(anew.init("--keep-data")).ctl("get through") == "through\nlearner"
