# SPDX-License-Identifier: Apache-2.0
"""What the programs of this folder share.

Owns      one HTTP request, the wait for a condition, and the life of a child process.
Holds     every wait has a limit, and a child ends with the block that started it.
Never     starts a member: tests/tests/http.rs does.
"""

import base64
import contextlib
import http.client
import json
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

PATIENCE_S = 120
CHROMIUM_FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]
T = TypeVar("T")


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def send(
    address: str, method: str, path: str, body: str = "", headers: dict[str, str] | None = None
) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection(address, timeout=30)
    connection.request(method, path, body.encode(), headers or {})
    return connection.getresponse()


def call(address: str, path: str, **fields: object) -> Any:
    response = send(address, "POST", f"/v3/{path}", json.dumps(fields))
    assert response.status == 200, response.read()
    return json.load(response)


def until(what: str, ask: Callable[[], T | None]) -> T:
    """Asks until the answer is true. A server that does not listen yet counts as no answer."""
    end = time.monotonic() + PATIENCE_S
    while time.monotonic() < end:
        with contextlib.suppress(ConnectionError):
            if found := ask():
                return found
        time.sleep(0.1)
    raise TimeoutError(f"waited {PATIENCE_S} s for {what}")


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@contextlib.contextmanager
def running(command: list[str], **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    with subprocess.Popen(command, **options) as child:
        try:
            yield child
        finally:
            child.terminate()
