# SPDX-License-Identifier: Apache-2.0
"""Sends the same HTTP requests to a new etcd and a new Cairn, and compares status, content type and parsed body.

Owns      the requests, and the list of differences with their reasons.
Holds     every route gets a request that succeeds or that the member itself refuses; every reason is still needed.
Never     says what an answer should be: etcd does.
"""

import collections
import json
import re
import sys
from pathlib import Path
from typing import Any

from support import b64, call, free_address, send

ETCD, CAIRN = sys.argv[1:]
ROWS = [row.split("\t") for row in (Path(__file__).parent / "../rules/gateway.tsv").read_text().splitlines()[1:]]
ROUTES = {row[1].removeprefix("/v3/"): row[4] for row in ROWS}
# Fields whose values belong to one server: its ids, ports, clock, log and files. Only their types are compared.
OWN = {"cluster_id", "member_id", "raft_term", "token", "memberID"}
OWN_BY_PATH = {
    "cluster/": {"ID", "peerURLs", "clientURLs"},
    "timetolive": {"TTL"},
    "maintenance/status": {"version", "dbSize", "dbSizeInUse", "leader", "raftIndex", "raftTerm", "raftAppliedIndex"},
    "maintenance/hash$": {"hash"},
    "snapshot": {"blob", "remaining_bytes"},
}
WORDS = "each parser words its own errors; status and code are equal"
SIZE = "Cairn refuses a huge body by its size in JSON, before it parses it; status and code are equal"
SILENT = "etcd answers an unreadable first request of a stream with nothing, Cairn with 400"
ORIGIN = "Cairn refuses a page of another origin (S01)"
ALARM = "Cairn raises no alarm for a member that does not exist, as over gRPC"
Answer = tuple[int, str | None, list[Any]]

counts: collections.Counter[str] = collections.Counter()
served: set[str] = set()
# What `$name` in a request stands for on each server.
names: dict[str, dict[str, str]] = {ETCD: {}, CAIRN: {}}


def ask(server: str, method: str, path: str, body: str, headers: dict[str, str], lines: int) -> Answer:
    def filled(text: str) -> str:
        return re.sub(r"\$(\w+)", lambda found: names[server][found[1]], text)

    body = re.sub(r"<(.*?)>", lambda found: f'"{b64(found[1])}"', filled(body))
    response = send(server, method, path, body, {name: filled(value) for name, value in headers.items()})
    parts = [response.readline() for _ in range(lines)] if lines else response.read().splitlines()
    response.close()
    own = OWN.union(*(fields for pattern, fields in OWN_BY_PATH.items() if re.search(pattern, path)))

    def masked(fields: dict[str, Any]) -> dict[str, Any]:
        names[server].update({name: fields[name] for name in ("token", "member_id") if name in fields})
        if fields.get("isLearner"):
            names[server]["learner"] = fields["ID"]
        fields.get("members", []).sort(key=len)
        return {name: type(value).__name__ if name in own else value for name, value in fields.items()}

    kind = response.getheader("content-type")
    return response.status, kind, [json.loads(p, object_hook=masked) if p[:1] == b"{" else p for p in parts]


def check(path: str, body: str = "", method: str = "POST", lines: int = 0, but: str = "", **headers: str) -> None:
    """`<text>` in a body stands for that text in base64. `lines` is how much of an endless stream is read."""
    whole = path if path.startswith("/") else f"/v3/{path}"
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    theirs, ours = (ask(server, method, whole, body, headers, lines) for server in (ETCD, CAIRN))
    if method == "POST" and not but:
        served.add(path)
    if theirs == ours:
        counts["equal"] += 1
    elif is_explained(but, theirs, ours):
        counts[but] += 1
    else:
        counts["unexplained"] += 1
        print(f"{method} {whole} {body[:200]} {headers}\n  etcd  {str(theirs)[:700]}\n  cairn {str(ours)[:700]}")


def is_explained(reason: str, theirs: Answer, ours: Answer) -> bool:
    if reason in (WORDS, SIZE):
        return theirs[:2] == ours[:2] and {**theirs[2][0], "message": ""} == {**ours[2][0], "message": ""}
    return (reason, theirs[0], ours[0]) in [(SILENT, 200, 400), (ORIGIN, 200, 403), (ALARM, 200, 404)]


def keys() -> None:
    for body in '{"key":<a>,"value":<1>}', '{"key":<a>,"prevKv":true}', '{"key":"-_8","value":"YQ"}', "":
        check("kv/put", body)
    check("kv/put", '{"key":<b>,"value":<%s>}' % ("x" * 1_000_000))
    for size, but in (1_600_000, ""), (2_500_000, ""), (5_000_000, SIZE):
        check("kv/put", '{"key":<b>,"value":<%s>}' % ("x" * size), but=but)
    values = "null true 0 1 2 -1 2.0 1.5 1e0 99 9223372036854775808 [] [1] {}".split()
    values += [f'"{text}"' for text in ("", "2", " 2", "+2", "02", "2e0", "true", "DESCEND", "descend", "eg", "e")]
    values += map(json.dumps, ["eg=", "eh==", "eg\n==", "eg\n", "eg\r\n", "enp6\nenp6", "e+_6"])
    for field in "limit", "revision", "minModRevision", "sort_order", "count_only", "rangeEnd", "KEY", "unknown":
        for value in values:
            check("kv/range", '{"key":<a>,"keys_only":true,"%s":%s}' % (field, value), but=WORDS)
    check("kv/range?limit=1", '{"key":"AA==","range_end":"AA=="} rest', content_type="text/xml")
    check("kv/range", '{"key":<a>,"key":<b>}', but=WORDS)
    ops = '[{"requestPut":{"key":<t>}},{"request_txn":{"success":[{"request_range":{"key":<a>}}]}}]'
    for compare in '"target":"CREATE","createRevision":"0"', '"target":3,"result":"LESS","value":""':
        check("kv/txn", '{"compare":[{"key":<t>,%s}],"success":%s}' % (compare, ops))
    for body in '{"compare":[{"version":1,"lease":1}]}', '{"compare":[null]}', '{"compare":{}}':
        check("kv/txn", body, but=WORDS)
    check("kv/deleterange", '{"key":<a>,"prev_kv":true}')
    check("watch", '{"create_request":{"key":<a>,"start_revision":1,"prev_kv":true}}', lines=2)
    check("watch", '{"createRequest":{"key":<a>,"startRevision":"1","filters":["NOPUT"]}}', lines=2)
    check("watch", '{"create_request":{"key":<a>,"watch_id":4}}{"cancel_request":{"watch_id":4}}', lines=2)
    check("watch", '{"create_request":{"key":<b>,"range_end":<a>}}', lines=1)
    check("maintenance/hashkv")
    for revision in 3, 3, 999:
        check("kv/compaction", '{"revision":%d,"physical":true}' % revision)
    check("watch", '{"create_request":{"key":<a>,"start_revision":1}}', lines=2)


def leases_and_locks() -> None:
    lease = 9223372036854775807
    for before in "lease", "kv/lease":
        for _ in range(2):
            check("lease/grant", '{"ID":%d,"TTL":"600"}' % lease)
        check("kv/put", '{"key":<l>,"lease":"%d"}' % lease)
        check("lease/keepalive", '{"ID":%d}\n{"ID":5} {' % lease)
        for path in "timetolive", "leases", "revoke", "revoke", "timetolive":
            check(f"{before}/{path}", '{"ID":%d,"keys":true}' % lease)
    check("lease/keepalive")
    check("lease/keepalive", "nonsense", but=SILENT)
    check("lease/grant", '{"ID":7,"TTL":600}')
    for path in "lock/lock", "election/leader", "election/campaign":
        check(path, '{"name":<e>,"lease":8}')
    check("lock/lock", '{"name":<m>,"lease":7}')
    check("lock/unlock", '{"key":<m/7>}')
    check("election/campaign", '{"name":<e>,"lease":7,"value":<1>}')
    check("election/observe", '{"name":<e>}', lines=1)
    revision = call(ETCD, "kv/range", key=b64("e/7"))["kvs"][0]["create_revision"]
    for path in "proclaim", "leader", "resign", "proclaim":
        check(f"election/{path}", '{"name":<e>,"leader":{"name":<e>,"key":<e/7>,"lease":7,"rev":%s}}' % revision)
        check(f"election/{path}")


def members() -> None:
    for path in "status", "alarm", "hash", "defragment", "transfer-leadership", "downgrade":
        check(f"maintenance/{path}")
    for action in "ACTIVATE", "GET", "DEACTIVATE":
        check("maintenance/alarm", '{"action":"%s","memberID":"$member_id","alarm":1}' % action)
    check("maintenance/snapshot", lines=1)
    check("maintenance/downgrade", '{"action":"VALIDATE","version":"3.6"}')
    check("cluster/member/add", '{"peerURLs":["no url"]}')
    check("cluster/member/add", '{"peerURLs":["http://%s"],"isLearner":true}' % free_address())
    for path in "list", "promote", "update", "remove":
        for member in "1", "$learner":
            check(f"cluster/member/{path}", '{"ID":%s,"peerURLs":["http://%s"]}' % (member, free_address()))
    check("maintenance/alarm", '{"action":1,"memberID":"18446744073709551615","alarm":1}', but=ALARM)


def wrong_requests() -> None:
    for path, kind in ROUTES.items():
        for method in "GET", "PUT", "DELETE", "HEAD", "PATCH", "OPTIONS":
            check(path, method=method)
        for body in ("{", "[]", "7", "null", "a=b") if kind != "bidi-stream" else ():
            check(path, body, but=WORDS)
    for path in "/v3beta/kv/range", "/v3alpha/kv/range", "/v2/keys", "", "kv", "kv/range/", "kv/rangestream":
        check(path, '{"key":<t>}')
    for timeout in "9S", "soon":
        check("kv/range", '{"key":<t>}', grpc_timeout=timeout, grpc_metadata_hasleader="true")
    check("watch", "{}", grpc_timeout="soon")
    check("kv/range", '{"key":<t>}', but=ORIGIN, origin="http://other.example")


def users() -> None:
    def body(name: str) -> str:
        perm = {"permType": "READWRITE", "key": b64("t")}
        return json.dumps({"name": name, "user": name, "role": name, "password": "p", "key": b64("t"), "perm": perm})

    check("auth/enable")
    for name in "root", 'ü "x"\n', "root":
        for path in "user/add role/add role/grant user/grant user/changepw user/get role/get user/list".split():
            check(f"auth/{path}", body(name))
    for path in "role/list", "authenticate", "status", "enable":
        check(f"auth/{path}")
    for name in 'ü "x"\n', "nobody", "root":
        check("auth/authenticate", body(name))
        for token in "$token", "Bearer $token", "wrong":
            for path in "kv/range", "auth/user/list", "maintenance/snapshot", "lease/keepalive", "watch":
                check(path, '{"key":<t>,"create_request":{"key":<a>}}', lines=1, authorization=token)
    for header in "token", "grpc_metadata_token", "grpc_metadata_authorization":
        check("kv/range", '{"key":<t>}', "POST", 0, "", **{header: "$token"})
    for path in ["role/revoke", "user/revoke", "role/delete", "user/delete"] * 2 + ["status", "disable"]:
        check(f"auth/{path}", body('ü "x"\n'), authorization="$token")


for part in keys, leases_and_locks, wrong_requests, users, members:
    part()
for outcome, count in counts.most_common():
    print(f"{count:5} {outcome}")
assert set(counts) == {"equal", WORDS, SIZE, SILENT, ORIGIN, ALARM}
assert served >= set(ROUTES), set(ROUTES) - served
print("ok compared")
