# SPDX-License-Identifier: Apache-2.0
"""Uses one server through etcd3gw, tooz, curl and websocket-client.

Owns      one short story for each of them.
Holds     it prints `ok NAME` only after every answer of that story was right.
Never     knows which server it talks to.
"""

import json
import subprocess
import sys

import etcd3gw
import websocket
from support import PATIENCE_S, b64, call, running
from tooz import coordination


def use_etcd3gw(address: str) -> None:
    host, port = address.split(":")
    client = etcd3gw.client(host=host, port=int(port), timeout=PATIENCE_S)
    assert len(client.members()) == 1
    assert client.create("gw/a", "1") and not client.create("gw/a", "2")
    assert client.replace("gw/a", "1", "3") and client.get("gw/a") == [b"3"]
    lease = client.lease(ttl=600)
    client.put("gw/b", "4", lease=lease)
    assert lease.refresh() == 600 and lease.keys() == [b"gw/b"]
    assert [value for value, _ in client.get_prefix("gw/")] == [b"3", b"4"]
    events, cancel = client.watch_prefix("gw/", start_revision=1)
    lease.revoke()
    assert [next(events)["kv"].get("value") for _ in range(4)] == [b"1", b"3", b"4", None]
    cancel()


def use_tooz(address: str) -> None:
    first, second = (coordination.get_coordinator(f"etcd3+http://{address}", name) for name in (b"1", b"2"))
    first.start()
    second.start()
    held, wanted = first.get_lock(b"lock"), second.get_lock(b"lock")
    assert held.acquire(blocking=False) and not wanted.acquire(blocking=False)
    first.heartbeat()
    assert held.release() and wanted.acquire(blocking=False) and wanted.release()
    first.create_group(b"group").get()
    first.join_group(b"group", {"zone": "a"}).get()
    second.join_group(b"group").get()
    assert second.get_members(b"group").get() == {b"1", b"2"}
    assert second.get_member_capabilities(b"group", b"1").get() == {"zone": "a"}
    first.stop()
    assert second.get_members(b"group").get() == {b"2"}
    second.stop()


def use_curl(address: str) -> None:
    create = json.dumps({"create_request": {"key": b64("curl")}})
    command = ["curl", "-sN", "--noproxy", "*", f"http://{address}/v3/watch", "-d", create]
    with running(command, stdout=subprocess.PIPE) as curl:
        assert curl.stdout and json.loads(curl.stdout.readline())["result"]["created"]
        for value in map(b64, ["small", "large" * 100_000]):
            call(address, "kv/put", key=b64("curl"), value=value)
            assert json.loads(curl.stdout.readline())["result"]["events"][0]["kv"]["value"] == value


def use_websocket(address: str) -> None:
    socket = websocket.create_connection(f"ws://{address}/v3/watch", timeout=PATIENCE_S)
    socket.send(json.dumps({"create_request": {"key": b64("ws"), "watch_id": 7}}))
    assert json.loads(socket.recv())["result"]["created"]
    socket.ping("there?")
    assert socket.recv_data(control_frame=True) == (websocket.ABNF.OPCODE_PONG, b"there?")
    value = b64("large" * 100_000)
    call(address, "kv/put", key=b64("ws"), value=value)
    assert json.loads(socket.recv())["result"]["events"][0]["kv"]["value"] == value
    socket.send(json.dumps({"cancel_request": {"watch_id": "7"}}))
    assert json.loads(socket.recv())["result"]["canceled"]
    socket.close()


for story in use_etcd3gw, use_tooz, use_curl, use_websocket:
    story(sys.argv[1])
    print("ok", story.__name__.removeprefix("use_"))
