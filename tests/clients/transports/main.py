# SPDX-License-Identifier: Apache-2.0
"""Does the steps of ../README.md with the client that the first argument names: grpc, curl, curl-json or nghttp."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path
from typing import IO, Any

import grpc
from aetcd import rpc  # type: ignore[import-untyped]
from google.protobuf import json_format
from google.protobuf.message import Message

KEYS, RENEWALS, TTL = 40, 3, 600
CLIENT, URLS, AUTHORITY = sys.argv[1:]
SCHEME, ADDRESS = URLS.split("://", 1)
JSON_PATHS = {
    "KV/Put": "kv/put",
    "KV/Range": "kv/range",
    "Watch/Watch": "watch",
    "Lease/LeaseGrant": "lease/grant",
    "Lease/LeaseKeepAlive": "lease/keepalive",
}

# The generated messages have no types. Closing the generator cancels the call.
Answers = Generator[Any, None, None]
Call = Callable[[str, list[Message], type[Message]], Answers]


@cache
def channel() -> grpc.Channel:
    options = [("grpc.max_receive_message_length", -1), ("grpc.lb_policy_name", "round_robin")]
    target = URLS if SCHEME == "unix" else "ipv4:" + URLS.replace(f"{SCHEME}://", "")
    if SCHEME == "https":
        return grpc.secure_channel(target, grpc.ssl_channel_credentials(Path(AUTHORITY).read_bytes()), options)
    return grpc.insecure_channel(target, options)


def by_library(method: str, requests: list[Message], answer: type[Message]) -> Answers:
    service, name = method.split("/")
    stub = getattr(getattr(rpc, f"{service}Stub")(channel()), name)
    if answer not in (rpc.WatchResponse, rpc.LeaseKeepAliveResponse):
        yield stub(*requests)
        return
    stream = stub(iter(requests))
    try:
        yield from stream
    finally:
        stream.cancel()


def command(path: str, content_type: str, body_file: str) -> list[str]:
    url = ("http://localhost" if SCHEME == "unix" else URLS) + path
    request = ["-H", f"content-type: {content_type}", "-H", "te: trailers", url]
    if CLIENT == "nghttp":
        return ["stdbuf", "--output=0", "nghttp", "--data", body_file, *request]
    curl = ["curl", "--silent", "--show-error", "--fail", "--no-buffer", "--noproxy", "*", "--cacert", AUTHORITY]
    socket = ["--unix-socket", ADDRESS] if SCHEME == "unix" else []
    return [*curl, *socket, "--http2-prior-knowledge", "--data-binary", f"@{body_file}", *request]


@contextmanager
def post(path: str, content_type: str, body: bytes) -> Iterator[IO[bytes]]:
    """Runs curl or nghttp, and yields the body of the answer."""
    with tempfile.NamedTemporaryFile() as file:
        Path(file.name).write_bytes(body)
        with subprocess.Popen(command(path, content_type, file.name), stdout=subprocess.PIPE) as process:
            assert process.stdout
            try:
                yield process.stdout
                assert process.wait() == 0, process
            finally:
                process.kill()


def by_frames(method: str, requests: list[Message], answer: type[Message]) -> Answers:
    body = b"".join(request.ByteSize().to_bytes(5, "big") + request.SerializeToString() for request in requests)
    with post(f"/etcdserverpb.{method}", "application/grpc", body) as output:
        while prefix := output.read(5):
            yield answer.FromString(output.read(int.from_bytes(prefix, "big")))


def by_json(method: str, requests: list[Message], answer: type[Message]) -> Answers:
    body = "".join(map(json_format.MessageToJson, requests)).encode()
    with post(f"/v3/{JSON_PATHS[method]}", "application/json", body) as output:
        for message in map(json.loads, output):
            yield json_format.ParseDict(message.get("result", message), answer())


def pair(i: int) -> tuple[bytes, bytes]:
    key = b"k/%d" % (100 + i)
    return key, key * (1 + i % 2 * 200_000)


def put(call: Call, i: int) -> None:
    key, value = pair(i)
    [answer] = call("KV/Put", [rpc.PutRequest(key=key, value=value)], rpc.PutResponse)
    assert answer.header.revision == i + 2, answer


def main(call: Call) -> None:
    for i in range(KEYS):
        put(call, i)
    print("ok puts", flush=True)

    [listed] = call("KV/Range", [rpc.RangeRequest(key=b"k/", range_end=b"k0")], rpc.RangeResponse)
    assert [(kv.key, kv.value) for kv in listed.kvs] == [pair(i) for i in range(KEYS)]
    print("ok lists", flush=True)

    create = rpc.WatchCreateRequest(key=b"k/", range_end=b"k0", start_revision=2)
    with closing(call("Watch/Watch", [rpc.WatchRequest(create_request=create)], rpc.WatchResponse)) as watch:
        events = ((event.kv.key, event.kv.value) for answer in watch for event in answer.events)
        assert all(next(events) == pair(i) for i in range(KEYS))
        put(call, KEYS)
        assert next(events) == pair(KEYS)
    print("ok watches", flush=True)

    [lease] = call("Lease/LeaseGrant", [rpc.LeaseGrantRequest(TTL=TTL)], rpc.LeaseGrantResponse)
    renewals = [rpc.LeaseKeepAliveRequest(ID=lease.ID)] * RENEWALS
    renewed = call("Lease/LeaseKeepAlive", renewals, rpc.LeaseKeepAliveResponse)
    assert [answer.TTL for answer in renewed] == [TTL] * RENEWALS
    print("ok leases", flush=True)


main({"grpc": by_library, "curl": by_frames, "curl-json": by_json, "nghttp": by_frames}[CLIENT])
