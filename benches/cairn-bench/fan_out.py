# SPDX-License-Identifier: Apache-2.0
"""Compares how many watch events a second one Python process receives from each server.

Owns      the workload: 200 watchers of one prefix on 10 streams, and 16 writers in the same process.
Holds     the servers take turns, each in an empty directory, and a round ends only when every event has arrived.
Never     judges a figure.
"""

import argparse
import asyncio
import socket
import statistics
import subprocess
import tempfile
import time

import grpc
from aetcd import rpc

STREAMS, WATCHERS_EACH = 10, 20
WRITERS, PUTS = 16, 2000
VALUE = b"v" * 256
EVENTS = STREAMS * WATCHERS_EACH * PUTS
ROUND_MAX_S = 120
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.initial_reconnect_backoff_ms", 100)]


async def watch(channel: grpc.aio.Channel) -> grpc.aio.StreamStreamCall:
    stream = rpc.WatchStub(channel).Watch()
    for _ in range(WATCHERS_EACH):
        await stream.write(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k", range_end=b"l")))
        await stream.read()
    return stream


async def receive(stream: grpc.aio.StreamStreamCall) -> int:
    """Returns the number of messages in which the events came."""
    events = messages = 0
    while events < WATCHERS_EACH * PUTS:
        events += len((await stream.read()).events)
        messages += 1
    return messages


async def write(kv: rpc.KVStub, writer: int) -> None:
    for _ in range(PUTS // WRITERS):
        await kv.Put(rpc.PutRequest(key=b"k%d" % writer, value=VALUE))


async def measure(address: str) -> tuple[float, float]:
    """Returns the events a second, and the events a message."""
    async with grpc.aio.insecure_channel(address, options=OPTIONS) as channel:
        kv = rpc.KVStub(channel)
        await kv.Put(rpc.PutRequest(key=b"ready"), wait_for_ready=True)
        streams = [await watch(channel) for _ in range(STREAMS)]
        begin = time.monotonic()
        received = asyncio.gather(*map(receive, streams))
        await asyncio.gather(*(write(kv, writer) for writer in range(WRITERS)))
        messages = sum(await received)
        return EVENTS / (time.monotonic() - begin), EVENTS / messages


def one_round(program: str) -> tuple[float, float]:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        client, peer = (f"http://127.0.0.1:{free.getsockname()[1]}" for free in (one, other))
    urls = ["--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer]
    with (
        tempfile.TemporaryDirectory() as data,
        subprocess.Popen([program, "--data-dir", data, "--log-level", "fatal", *urls]) as server,
    ):
        try:
            return asyncio.run(asyncio.wait_for(measure(client.removeprefix("http://")), ROUND_MAX_S))
        finally:
            server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("programs", nargs="+", metavar="PROGRAM", help="a server; ratios are against the first")
    parser.add_argument("--rounds", type=int, default=5, help="a figure is the median of this many (default: 5)")
    args = parser.parse_args()
    rounds = [[one_round(program) for program in args.programs] for _ in range(args.rounds)]
    medians = [[statistics.median(figure) for figure in zip(*results)] for results in zip(*rounds)]
    print("events a second  ratio  events a message  program")
    for program, (rate, batch) in zip(args.programs, medians):
        print(f"{rate:15,.0f}  {rate / medians[0][0]:5.2f}  {batch:16.1f}  {program}")


if __name__ == "__main__":
    main()
