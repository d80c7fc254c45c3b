# SPDX-License-Identifier: Apache-2.0
"""Tries what `cairnctl` does over time and on files, under etcd's names.

Owns      single members, and a DNS server with one record.
Never     compares with etcd's tools: compare.py does.
"""

import os
import socket
import struct
import sys
import threading

from support import member, says, sh, start, stop, until

CAIRN, CAIRNCTL = sys.argv[1:]
THERE = "etcdctl --endpoints=127.0.0.1:3379"


def the_links_add_nothing() -> None:
    says("etcdctl version; etcdutl version", "etcdctl version: 3.7.1\nAPI version: 3.7\netcdutl version: 3.7.1")
    says("etcdctl history k", 'unknown command "history" for "etcdctl"', 1)
    says("etcdctl get k --tree", "unknown flag: --tree", 1)
    says("export CAIRNCTL_CONTEXTS=c; cairnctl ctx set x --endpoints=unix:x; cairnctl ctx use x; etcdctl put k v", "OK")
    assert "┌" not in sh("script -qec 'etcdctl member list' /dev/null")


def arguments_are_any_bytes_and_variables_set_only_global_flags() -> None:
    says(r"etcdctl put $'b\xff' $'\xfe'; etcdctl get --hex --stream --prefix b", "\\x62\\xff\n\\xfe")
    assert sh("ETCDCTL_PREFIX=true cairnctl del b") == "0"
    says("etcdctl --debug --user=ann:secret get k", "ETCDCTL_USER=ann:***")


def a_server_may_show_the_trusted_certificate_itself() -> None:
    make = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=s -addext subjectAltName=IP:127.0.0.1"
    sh(f"for name in own other; do {make} -keyout $name.key -out $name.pem; done")
    urls = "--listen-client-urls=http://127.0.0.1:4379,https://0.0.0.0:4443"
    member(CAIRN, "secure", 4379, f"{urls} --cert-file=own.pem --key-file=own.key")
    says("cairnctl put k v --endpoints=127.0.0.1:4443 --cacert=own.pem", "OK")
    says("cairnctl put k v --endpoints=127.0.0.2:4443 --cacert=own.pem", "not valid for name", 1)
    says("cairnctl put k v --endpoints=127.0.0.1:4443 --cacert=other.pem", "invalid peer certificate", 1)


def serve_dns(server: socket.socket) -> None:
    while True:
        query, asker = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        known = question.lower().startswith(b"\x0f_etcd-client-eu\x04_tcp\x05cairn\x04test")
        kind, data = (33, struct.pack("!3H", 0, 0, 3379) + b"\x01m\x04test\0") if known else (1, bytes([127, 0, 0, 1]))
        answers = int(question[-3] == kind)
        record = struct.pack("!3HIH", 0xC00C, kind, 1, 60, len(data)) + data
        server.sendto(query[:2] + struct.pack("!5H", 0x8580, 1, answers, 0, 0) + question + record * answers, asker)


def dns_names_the_endpoints() -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 53))
    threading.Thread(target=serve_dns, args=[server], daemon=True).start()
    sh("echo nameserver 127.0.0.1 >resolv.conf; mount --bind resolv.conf /etc/resolv.conf")
    line = "etcdctl endpoint health --endpoints=http://127.0.0.1:2379 -d cairn.test"
    says(f"{line} --discovery-srv-name=eu", "http://m.test.:3379 is healthy")
    says(f"{line} --discovery-srv-name=eu --insecure-discovery=false", '3379"\nhttp://127.0.0.1:2379 is healthy')
    says(line, "dns lookup errors", 1)


def watches_mirrors_and_locks_outlive_a_restart() -> None:
    global source
    sh("etcdctl put a/1 x")
    watch, lock = start("etcdctl watch --prefix a/ --rev=1", "watch"), start("etcdctl lock --ttl=300 l", "lock")
    mirror = start("etcdctl make-mirror --prefix=a/ --dest-prefix=c/ 127.0.0.1:3379", "mirror")
    until("the copy", lambda: sh(f"{THERE} get c/1") and sh("cat watch.log") and sh("cat lock.log"))
    stop(source)
    early = start("etcdctl --debug put a/2 y", "early")
    until("a refused connection", lambda: "refused" in sh("cat early.log"))
    source = member(CAIRN, "source")
    assert early.wait() == 0, sh("cat early.log")
    sh("etcdctl del a/1")
    until("the changes", lambda: sh(f"{THERE} get --prefix c/") == "c/2\ny")
    until("the events", lambda: sh("grep -v '^{' watch.log | xargs") == "PUT a/1 x PUT a/2 y DELETE a/1")
    for process in watch, mirror, lock:
        stop(process)
    assert (lock.returncode, sh("etcdctl get --prefix l/")) == (0, "")


def an_interrupted_check_leaves_no_key() -> None:
    check = start("etcdctl check perf --prefix=p/", "check")
    until("its first key", lambda: sh("etcdctl get --prefix p/ --limit=1"))
    says("etcdctl check datascale --prefix=p/", "has keys", 3)
    stop(check)
    assert (check.returncode, sh("etcdctl get --prefix p/")) == (1, "")


def a_stopped_member_shrinks_and_keeps_its_hash() -> None:
    global source
    sh("for n in {1..30}; do head -c 1000000 /dev/urandom | etcdctl put large; done")
    stop(source)
    source = member(CAIRN, "source")
    sh("etcdctl compact --physical $(etcdctl del large -w fields | awk '/Revision/ {print $3}'); etcdctl put k w")
    live = sh("etcdctl endpoint hashkv").split(", ", 1)[1]
    says("etcdctl snapshot save s.db; etcdutl hashkv s.db", live)
    says("etcdutl snapshot restore s.db --data-dir=restored; cairnctl hashkv restored", live)
    says("etcdutl defrag --data-dir=source --timeout=1ms", "stop its member first", 2)
    for end in "terminate", "kill":
        getattr(source, end)()
        source.wait()
        says("etcdutl hashkv source/member/snap/db", live)
        before = os.path.getsize("source/member/engine.db")
        says("etcdutl defrag --data-dir=source", "finished defragmenting directory")
        after = os.path.getsize("source/member/engine.db")
        print(f"defrag after {end}: {before} to {after} bytes")
        assert after < 15e6
        source = member(CAIRN, "source")
        says("etcdctl endpoint hashkv", live)
        live = sh("etcdctl put only in-the-log; etcdctl endpoint hashkv").split(", ", 1)[1]


sh(f"for name in cairnctl etcdctl etcdutl; do ln -s {CAIRNCTL} bin/$name; done")
os.environ.update(ETCDCTL_COMMAND_TIMEOUT="60s", ETCDCTL_DIAL_TIMEOUT="60s")
source = member(CAIRN, "source")
member(CAIRN, "destination", 3379)
the_links_add_nothing()
arguments_are_any_bytes_and_variables_set_only_global_flags()
a_server_may_show_the_trusted_certificate_itself()
dns_names_the_endpoints()
watches_mirrors_and_locks_outlive_a_restart()
an_interrupted_check_leaves_no_key()
a_stopped_member_shrinks_and_keeps_its_hash()
