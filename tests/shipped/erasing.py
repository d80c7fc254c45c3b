# SPDX-License-Identifier: Apache-2.0
"""Erases Secrets that kube-apiserver has written, while it runs.

Owns      the Secrets, and the search for their passwords.
Holds     the same search finds all of them before the erasure.
Never     writes a value itself.
"""

import json
import random
import re
import ssl
import sys
from http.client import HTTPSConnection
from pathlib import Path

from apiserver import ApiServer
from support import member, says, sh, stop

CAIRN, CAIRNCTL, ENGINE, KUBERNETES = sys.argv[1:]
SEED = 1
SECRETS = 1000
NAMESPACE = "/api/v1/namespaces/test"

rng = random.Random(SEED)
passwords = [f"password-{rng.randbytes(12).hex()}" for _ in range(SECRETS)]
words = [rng.randbytes(5).hex() for _ in range(200)]
unverified = ssl.create_default_context()
unverified.check_hostname = False
unverified.verify_mode = ssl.CERT_NONE
connection = HTTPSConnection("127.0.0.1", 6443, context=unverified, timeout=60)


def call(method: str, path: str, body: object = None) -> bytes:
    headers = {"Authorization": "Bearer test", "Content-Type": "application/json"}
    connection.request(method, NAMESPACE + path, None if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    answer = response.read()
    assert response.status < 300, (path, answer)
    return answer


def count_passwords(copies: str) -> int:
    """Searches the member's files, a backup, and a snapshot, which has all values decompressed."""
    sh(f"mkdir {copies}; {CAIRNCTL} snapshot save {copies}/snapshot; {ENGINE} backup data {copies}/backup")
    files = [path for folder in ("data", copies) for path in Path(folder).rglob("*") if path.is_file()]
    found = {match for path in files for match in re.findall(rb"password-[0-9a-f]{24}", path.read_bytes())}
    return sum(password.encode() in found for password in passwords)


sh(f"{CAIRN} cert init; {CAIRN} cert issue server server --hosts=localhost; {CAIRN} cert issue client client")
tls = "--cert-file=certs/server.pem --key-file=certs/server.key"
daemon = member(CAIRN, "data", flags=f"{tls} --listen-client-urls=http://127.0.0.1:2379,https://127.0.0.1:2381")
server = ApiServer(f"{KUBERNETES}/kube-apiserver", "https://localhost:2381", "certs")
server.create("test")
for number, password in enumerate(passwords):
    metadata = {"name": f"object-{number}"}
    data = {"config": " ".join(rng.choices(words, k=60))}
    call("POST", "/configmaps", {"metadata": metadata, "data": data})
    call("POST", "/secrets", {"metadata": metadata, "stringData": {"password": password, **data}})
sh(f"{CAIRNCTL} defrag")
assert "the dictionaries of the store have changed" in Path("data.log").read_text()
call("DELETE", "/secrets")
assert count_passwords("deleted") == SECRETS

revision = json.loads(sh(f"{CAIRNCTL} get / -w json"))["header"]["revision"]
sh(f"{CAIRNCTL} compact --physical {revision}; {CAIRNCTL} defrag")
compacted = count_passwords("compacted")
server.thread.start()
says(f"{CAIRNCTL} defrag --erase --cluster --through={revision}", "are erased")
server.end_load()
erased = count_passwords("erased")
print(f"seed {SEED}: of {SECRETS} passwords, {compacted} outlive compaction and defrag, and {erased} the erasure")
assert erased == 0
assert len(json.loads(call("GET", "/configmaps"))["items"]) == SECRETS
server.stop()
stop(daemon)
