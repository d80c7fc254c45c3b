# SPDX-License-Identifier: Apache-2.0
"""A watcher, a lock holder and a lock waiter with `aetcd`. ../README.md has the lines that it reads and prints."""

import asyncio
import sys

import aetcd
from aetcd.exceptions import ConnectionFailedError, ConnectionTimeoutError, UnauthenticatedError

TTL_S = 45
CALL_TIMEOUT_S = 10
RETRY_PAUSE_S = 0.5
LOCK = f"election/{sys.argv[2]}/".encode()
# gRPC's codes Unavailable, DeadlineExceeded and Unauthenticated. Every other error ends the role.
TRANSIENT = (ConnectionFailedError, ConnectionTimeoutError, UnauthenticatedError)


def report(*words):
    print(*words, flush=True)


async def run(role, work, *args):
    # aetcd joins host and port to gRPC's target, and a target of the scheme `ipv4` may list several addresses.
    host, port = f"ipv4:{sys.argv[1]}".rsplit(":", 1)
    client = aetcd.Client(host, int(port), username="app", password="secret", timeout=CALL_TIMEOUT_S)
    try:
        await work(client, *args)
    except Exception as error:
        report(role, "ended", repr(error))


async def retry(client, call):
    """Repeats a call after a transient error. aetcd connects and logs in at the first call after `close`."""
    while True:
        try:
            return await call()
        except TRANSIENT as error:
            print("retrying after", repr(error), file=sys.stderr)
            await client.close()
            await asyncio.sleep(RETRY_PAUSE_S)


async def watch(client):
    revision = 1

    async def follow():
        nonlocal revision
        async for event in await client.watch(b"sequence", start_revision=revision):
            report("watcher saw", event.kv.value.decode())
            revision = event.kv.mod_revision + 1
        raise RuntimeError("the library ended the watch")

    await retry(client, follow)


async def hold(client, role, release):
    lock = client.lock(LOCK, ttl=TTL_S)
    await retry(client, lambda: lock.acquire(timeout=None))
    report(role, "acquired")
    while not release.done():
        if (await retry(client, lock.refresh)).TTL <= 0:
            raise RuntimeError("the lease has expired")
        await asyncio.wait([release], timeout=TTL_S / 3)
    if not await retry(client, lock.release):
        raise RuntimeError("the lock was lost")
    report(role, "released")


async def main():
    release, never = asyncio.Future(), asyncio.Future()
    roles = [asyncio.create_task(run("watcher", watch)), asyncio.create_task(run("holder", hold, "holder", release))]
    while order := (await asyncio.to_thread(sys.stdin.readline)).strip():
        if order == "wait":
            roles.append(asyncio.create_task(run("waiter", hold, "waiter", never)))
        elif order == "release":
            release.set_result(None)


asyncio.run(main())
