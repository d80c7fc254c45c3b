# SPDX-License-Identifier: Apache-2.0
"""Partitions a follower while kube-apiserver creates objects, and checks that no POST takes effect twice.

etcd's Go client silently retries a write after some errors. If the first attempt was applied, the retry finds its own
key. kube-apiserver then answers 409 for a new name, or creates a second object for a `generateName`.

Owns      the POSTs. The directory of Kubernetes and the number of partitions follow the arguments of faults.py.
Holds     in most partitions, the leader has applied a write whose POST then outlasts the follower's request timeout.
Never     retries a POST. One that fails with a server error may have created one object, or none.
"""

import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from http import HTTPStatus
from urllib.error import HTTPError

from apiserver import ApiServer
from faults import CAIRNCTL, Member, find_leader, members, others_than
from kubelet import api
from support import sh, until

KUBERNETES = sys.argv[-2]
PARTITIONS = int(sys.argv[-1])
PARTITION_S = 10
# A member with the default flags gives up on a write after this time.
REQUEST_TIMEOUT_S = 7
# This is less than an election timeout, so the follower still passes its writes to the leader.
ONE_WAY_S = 0.5
# kube-apiserver uses the members in turn, so a third of the POSTs go through the follower.
EARLY_POSTS = 18
# These go on until the follower has lost its leader. It then refuses writes in a way that the Go client may retry.
LATE_POSTS = 12
LATE_INTERVAL_S = 0.25
FIELDS = ["name", "generateName"]
KEY_PREFIX = "/registry/configmaps/default/"


@dataclass
class Post:
    label: str
    field: str
    status: int
    latency_s: float


def create(partition: int, number: int) -> Post:
    label = f"post-{partition}-{number}"
    field = FIELDS[number % len(FIELDS)]
    status: int = HTTPStatus.CREATED
    started = time.monotonic()
    try:
        api("POST", "/api/v1/namespaces/default/configmaps", {"metadata": {field: f"{label}.x"}})
    except HTTPError as error:
        status = error.code
    return Post(label, field, status, time.monotonic() - started)


def count_objects(member: Member) -> Counter[str]:
    """Counts by label in the store itself, because kube-apiserver may read through the partitioned follower."""
    keys = sh(f"{CAIRNCTL} --endpoints={member.url} --command-timeout=20s get {KEY_PREFIX}post- --prefix --keys-only")
    return Counter(key.removeprefix(KEY_PREFIX).partition(".")[0] for key in keys.split())


def run_partition(partition: int) -> tuple[list[Post], list[Post]]:
    """Returns all POSTs, and those that were applied when the partition began but outlasted the request timeout."""
    leader = find_leader()
    follower = others_than(leader)[partition % 2]
    with ThreadPoolExecutor(EARLY_POSTS + LATE_POSTS) as pool:
        # If both directions failed at once, a write would only rarely be between its proposal and its commit.
        for peer in others_than(follower):
            follower.drop_packets_from(peer)
        futures = [pool.submit(create, partition, number) for number in range(EARLY_POSTS)]
        wait(futures, ONE_WAY_S)
        for peer in others_than(follower):
            peer.drop_packets_from(follower)
        ends_at = time.monotonic() + PARTITION_S

        applied = count_objects(leader)
        for number in range(EARLY_POSTS, EARLY_POSTS + LATE_POSTS):
            futures.append(pool.submit(create, partition, number))
            time.sleep(LATE_INTERVAL_S)
        time.sleep(max(0, ends_at - time.monotonic()))
        for member in members:
            member.accept_packets()
    until("the follower's return", lambda: all(member.page("readyz") for member in members))
    posts = [future.result() for future in futures]
    return posts, [post for post in posts if post.label in applied and post.latency_s >= REQUEST_TIMEOUT_S]


ApiServer(f"{KUBERNETES}/kube-apiserver", ",".join(member.url for member in members))
until("the default namespace", lambda: api("GET", "/api/v1/namespaces/default"))
all_posts: list[Post] = []
exercised: Counter[str] = Counter()
for partition in range(PARTITIONS):
    posts, at_risk = run_partition(partition)
    all_posts += posts
    exercised.update({post.field for post in at_risk})
    statuses = dict(Counter(int(post.status) for post in posts))
    print(f"partition {partition}: statuses {statuses}, {len(at_risk)} applied writes outlasted the request timeout")

objects = count_objects(find_leader())
faults = {
    "created twice": [label for label, count in objects.items() if count > 1],
    "refused with 409": [post.label for post in all_posts if post.status == HTTPStatus.CONFLICT],
    "acknowledged but missing": [
        post.label for post in all_posts if post.status == HTTPStatus.CREATED and post.label not in objects
    ],
}
print(f"{PARTITIONS} partitions, {len(all_posts)} POSTs, {objects.total()} objects")
for fault, labels in faults.items():
    print(f"{fault}: {len(labels)}")
for field in FIELDS:
    print(f"partitions in which an applied write with `{field}` outlasted the request timeout: {exercised[field]}")
assert not any(faults.values()), faults
assert all(2 * exercised[field] >= PARTITIONS for field in FIELDS), "too few partitions have caught a write in flight"
