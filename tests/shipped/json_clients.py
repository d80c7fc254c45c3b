# SPDX-License-Identifier: Apache-2.0
"""docs/http.md: in a cluster of `cairn init`, a certificate identifies the user of the JSON gateway and the REST API.

Holds     it does so only without a token, only for a request that no other origin has caused, and until it is revoked.
"""

import json
import shlex
import subprocess
from pathlib import Path

from machines import Machine
from support import sh, start, until

KEY = """-d '{"key":"aw=="}'"""
WATCH = """-N -d '{"create_request":{"key":"aw=="}}'"""
UPGRADE = ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: a2V5"]
# The statuses of the JSON gateway and of the REST API.
SERVED, DENIED, INVALID_TOKEN, NO_USER = [200, 200], [403, 403], [401, 401], [400, 401]


def curl(user: str, path: str, *headers: str) -> str:
    files = f"--cacert {user}.certs/ca.pem --cert {user}.certs/client.pem --key {user}.certs/client.key"
    return f"curl -s --http1.1 {files} {URL}{path} " + shlex.join(f"-H{header}" for header in headers)


def statuses(user: str, *headers: str) -> list[int]:
    """Reads a key through both APIs."""
    lines = [f"{curl(user, '/v3/kv/range', *headers)} {KEY}", curl(user, "/kv/k", *headers)]
    return [int(sh(f"{line} -o /dev/null -w %{{http_code}}")) for line in lines]


def first_message(*headers: str) -> bytes:
    """Returns the beginning of a snapshot over WebSocket, or the refusal."""
    request = "\r\n".join(["GET /v3/maintenance/snapshot HTTP/1.1", f"Host: {HOST}", *UPGRADE, *headers, "", ""])
    files = "-CAfile app.certs/ca.pem -cert app.certs/client.pem -key app.certs/client.key"
    # The frame has a mask of zeros, and the text {}.
    sent = request.encode() + b"\x81\x82\0\0\0\0{}"
    client = f"openssl s_client -quiet {files} -connect {HOST} 2>/dev/null | grep -am1 -oE 'blob|\"message\":\"[^\"]*'"
    return subprocess.run(["sh", "-c", client], input=sent, stdout=subprocess.PIPE, timeout=60).stdout


def a_certificate_is_its_user() -> None:
    assert "revision" in sh(f"{curl('app', '/v3/kv/put')} {KEY}")
    assert statuses("app") == SERVED
    assert statuses("guest") == DENIED
    assert b"blob" in first_message(f"Origin: {URL}")


def a_token_takes_precedence_even_if_it_is_invalid() -> None:
    def token_of(user: str) -> str:
        login = shlex.quote(json.dumps({"name": user, "password": "secret"}))
        return str(json.loads(sh(f"{curl('guest', '/v3/auth/authenticate')} -d {login}"))["token"])

    assert statuses("guest", f"Authorization: {token_of('app')}") == SERVED
    assert statuses("app", f"Authorization: {token_of('guest')}") == DENIED
    for header in "Authorization: wrong.1", "Authorization;", "Grpc-Metadata-Token: wrong.1":
        assert statuses("app", header) == INVALID_TOKEN, header
    for header in "Cookie: token=wrong.1", "Cookie: token=", "Cookie: token=\xe9", "Sec-WebSocket-Protocol: Bearer,":
        assert b"invalid auth token" in first_message(header), header


def another_origin_cannot_use_a_certificate() -> None:
    assert statuses("app", f"Origin: {URL}", "Sec-Fetch-Site: same-origin") == SERVED
    for origin in "https://site.example", "null", f"http://{HOST}":
        assert statuses("app", f"Origin: {origin}") == NO_USER, origin
    for site in "cross-site", "same-site":
        assert statuses("app", f"Sec-Fetch-Site: {site}") == NO_USER, site
    assert b"user name is empty" in first_message("Origin: https://site.example")


def a_revocation_ends_an_open_watch() -> None:
    watch = start(f"{curl('app', '/v3/watch')} {WATCH}", "watch")
    until("the watch", lambda: '"created":true' in Path("watch.log").read_text())
    (key,) = (key for key in json.loads(member.at("certificate list --json"))["keys"] if key["name"] == "app")
    member.at(f"certificate revoke {key['id']}")
    until("the end of the watch", lambda: watch.poll() is not None)
    assert statuses("app") == DENIED


member = Machine()
HOST = f"{member.address}:2379"
URL = f"https://{HOST}"
member.dir.mkdir()
(member.dir / "cairn.yml").write_text("rest-prefix: /kv\ncors: '*'\nbcrypt-cost: 4\n")
member.init()
member.at("user add app:secret --with-certificate")
member.at("user add guest:secret --with-certificate")
member.at("user grant-role app root")
a_certificate_is_its_user()
a_token_takes_precedence_even_if_it_is_invalid()
another_origin_cannot_use_a_certificate()
a_revocation_ends_an_open_watch()
