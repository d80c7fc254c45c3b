# SPDX-License-Identifier: Apache-2.0
"""Causes each trouble that an alert stands for, on real members under a real Prometheus.

Owns      the causes. Its arguments are `cairn`, `cairnctl`, and the names of some scenes if not all should play.
Holds     each alert has a cause here. It is silent before that cause, and fires after it. Each query of the dashboard
          has a value.
Never     draws the dashboard.
"""

import json
import os
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from scenes import MONITORING, PORTS, RULES, Scene, had_value, start_prometheus
from support import get, sh, until

SCENES_AT_ONCE = 4
Play = Callable[[Scene], None]
PLAYS: dict[Play, tuple[str, ...]] = {}


def causes(*alerts: str) -> Callable[[Play], Play]:
    def register(play: Play) -> Play:
        PLAYS[play] = alerts
        return play

    return register


@causes("CairnBackupFails", "CairnBackupOld")
def backups_fail_and_then_die(scene: Scene) -> None:
    [member] = scene.cluster(1)
    address = f"127.0.0.1:{next(PORTS)}"
    line = f"cairnctl --endpoints={member.url} backup {scene.name}/backups --every=2s --listen-metrics={address}"
    backup = scene.spawn(line, "backup")
    until("a backup", lambda: b"cairn_backup_files 0" not in get(f"http://{address}/metrics"))
    scene.scrape([address])
    scene.is_silent()
    member.kill()
    scene.fires("CairnBackupFails")
    backup.kill()
    scene.fires("CairnBackupOld")


@causes("CairnBackupGap", "CairnBackupBehind")
def a_continuous_backup_is_overtaken_and_then_dies(scene: Scene) -> None:
    [member] = scene.cluster(1)
    address = f"127.0.0.1:{next(PORTS)}"
    line = f"cairnctl --endpoints={member.url} backup {scene.name}/backups --continuous --listen-metrics={address}"
    backup = scene.spawn(line, "backup")
    until("a base", lambda: b"cairn_backup_point_revision 0" not in get(f"http://{address}/metrics"))
    scene.scrape([address])
    scene.is_silent(work=member.put)
    backup.send_signal(signal.SIGSTOP)
    assert member.put() and member.put()
    member.ctl(f"compact --physical {json.loads(member.ctl('get k -w json'))['header']['revision']}")
    backup.send_signal(signal.SIGCONT)
    scene.fires("CairnBackupGap")
    backup.kill()
    scene.fires("CairnBackupBehind")


@causes("CairnMemberDown", "CairnNoLeader", "CairnWritesFail", "CairnMemberNotReady")
def quorum_is_lost(scene: Scene) -> None:
    survivor, second, third = scene.cluster(3)
    scene.is_silent(work=survivor.put)
    third.kill()
    scene.fires("CairnMemberDown", f'instance="{third.metrics}"')
    scene.is_silent("CairnNoLeader", "CairnMemberNotReady")
    second.kill()
    waiting = []
    scene.fires("CairnWritesFail", work=lambda: waiting.append(survivor.send_put("k")))
    scene.fires("CairnNoLeader")
    survivor.kill()
    survivor.start()
    scene.fires("CairnMemberNotReady", f'instance="{survivor.metrics}"')


@causes("CairnLeaderChanges")
def leader_changes_often(scene: Scene) -> None:
    members = scene.cluster(3)
    endpoints = ",".join(member.url for member in members)
    ids = [line.split(",")[0] for line in members[0].ctl("member list").splitlines()]

    def move() -> None:
        ids.append(ids.pop(0))
        sh(f"cairnctl --endpoints={endpoints} move-leader {ids[0]}", None)

    scene.is_silent()
    scene.fires("CairnLeaderChanges", work=move)


@causes("CairnSlowDisk", "CairnSlowStage")
def syncs_take_a_second(scene: Scene) -> None:
    [member] = scene.cluster(1)
    scene.is_silent(work=member.put)
    delay = "--trace=fdatasync,fsync --inject=fdatasync,fsync:delay_exit=1s"
    scene.spawn(f"strace --follow-forks {delay} --attach={member.process.pid}", "strace")
    scene.fires("CairnSlowDisk", work=member.put)
    scene.fires("CairnSlowStage", 'stage="sync"', work=member.put)


@causes("CairnQuotaNear", "CairnAlarm")
def history_fills_the_quota(scene: Scene) -> None:
    quota, value = 16 << 20, os.urandom(256 << 10)
    [member] = scene.cluster(1, f"--quota-backend-bytes={quota}")

    def overwrite(share: float) -> bool:
        return all(member.put("k", value) for _ in range(int(share * quota / len(value))))

    assert overwrite(0.5)
    scene.is_silent()
    assert overwrite(0.38)
    scene.fires("CairnQuotaNear")
    scene.is_silent("CairnAlarm")
    assert not overwrite(0.5)
    scene.fires("CairnAlarm", 'alarm_type="NOSPACE"')
    revision = json.loads(member.ctl("get none -w json"))["header"]["revision"]
    member.ctl(f"compact {revision}")
    scene.resolves("CairnQuotaNear")
    scene.resolves("CairnAlarm")


@causes("CairnDiskFull")
def another_file_fills_the_disk(scene: Scene) -> None:
    sh(f"mount -t tmpfs -o size=64m,mode=700 none {scene.name}")
    [member] = scene.cluster(1)
    scene.is_silent(work=member.put)
    sh(f"cat /dev/zero >{scene.name}/other", 1)
    scene.fires("CairnDiskFull", work=lambda: member.put("k", bytes(100_000)))


@causes("CairnStoreDamaged", "CairnStoreRepaired")
def a_store_rots_and_is_repaired(scene: Scene) -> None:
    # The scrub begins with each start.
    member, *_ = scene.cluster(3, "--feature-gates=InitialCorruptCheck=false")
    for n in range(100):
        assert member.put(f"k{n:03}", b"<value %03d>" % n * 100)
    member.ctl("defrag")
    scene.is_silent()
    member.kill()
    store = member.dir / "member/engine.db"
    store.write_bytes(store.read_bytes().replace(b"<value 050>", b"<VALUE 050>"))
    member.start()
    scene.fires("CairnStoreRepaired", f'instance="{member.metrics}"')
    scene.fires("CairnStoreDamaged", f'instance="{member.metrics}"')


@causes("CairnMembersDiffer", "CairnAlarm")
def one_member_is_restored_from_another_backup(scene: Scene) -> None:
    for value in "right", "wrong":
        [source] = scene.plan(1)
        source.start()
        source.wait_ready()
        source.ctl(f"put k {value}")
        source.ctl(f"snapshot save {scene.name}/{value}.db")
        source.kill()
        sh(f"rm -r {source.dir}")
    members = scene.plan(3)
    for member, value in zip(members, ["right", "right", "wrong"]):
        # Under its own name, cairnctl would give the third member another cluster ID.
        sh(f"exec -a etcdutl cairnctl snapshot restore {scene.name}/{value}.db {member.identity()}")
    scene.start("--feature-gates=InitialCorruptCheck=false")
    scene.is_silent()
    assert members[0].put("other")
    members[0].ctl("compact 3")
    scene.fires("CairnMembersDiffer")
    scene.fires("CairnAlarm", 'alarm_type="CORRUPT"')


@causes("CairnOldReader")
def a_snapshot_hangs(scene: Scene) -> None:
    [member] = scene.cluster(1)
    # More than the sockets hold.
    for n in range(16):
        assert member.put(f"k{n}", os.urandom(1 << 20))
    scene.is_silent(work=member.put)
    unread = member.send("/v3/maintenance/snapshot", {})
    # A reader is old only behind a newer checkpoint, which small writes do not bring in time.
    scene.fires("CairnOldReader", work=lambda: member.put("k", os.urandom(1 << 20)))
    unread.close()
    scene.resolves("CairnOldReader")


@causes("CairnCertificateEnds", "CairnAuthorityEnds", "CairnClientCertificateEnds")
def certificates_end_soon(scene: Scene) -> None:
    certs, old = Path(scene.name, "certs"), Path(scene.name, "old")
    for line in "init", "issue server m --hosts=127.0.0.1", "issue client root", "issue client alice --days=5":
        sh(f"cairn cert {line} --dir={certs}")
    [member] = scene.plan(1, "https")
    scene.start(f"--cert-file={certs}/m.pem --key-file={certs}/m.key --trusted-ca-file={certs}/ca.pem")

    def connect(name: str) -> None:
        member.ctl(f"--cacert={certs}/ca.pem --cert={certs}/{name}.pem --key={certs}/{name}.key get k")

    connect("root")
    scene.is_silent()
    connect("alice")
    scene.fires("CairnClientCertificateEnds")
    sh(f"cairn cert renew --within=400 --days=5 --dir={certs}")
    scene.fires("CairnCertificateEnds")
    scene.is_silent("CairnAuthorityEnds")
    sh(f"cairn cert init --days=2 --name=old --dir={old}; cat {old}/ca.pem >>{certs}/ca.pem")
    scene.fires("CairnAuthorityEnds")
    sh(f"cairn cert renew --dir={certs}")
    connect("alice")
    scene.resolves("CairnCertificateEnds")
    scene.resolves("CairnClientCertificateEnds")


def perform(play: Play) -> None:
    scene = Scene(play.__name__, PLAYS[play])
    try:
        play(scene)
    finally:
        scene.end()
    assert scene.fired == set(scene.alerts), f"{scene.name} showed only {scene.fired}"


def check_dashboard() -> None:
    text = (MONITORING / "dashboard.json").read_text()
    text = text.replace('job=\\"$job\\"', 'job=~\\"cairn-.*\\"').replace("$__rate_interval", "1m")
    queries = [target["expr"] for panel in json.loads(text)["panels"] for target in panel["targets"]]
    empty = [query for query in queries if not had_value(query)]
    assert not empty, f"these queries of the dashboard never had a value: {empty}"
    print(f"{len(RULES)} alerts fired for their causes; {len(queries)} queries of the dashboard had values")


cairn, cairnctl, *chosen = sys.argv[1:]
unmatched = RULES.keys() ^ {alert for alerts in PLAYS.values() for alert in alerts}
assert not unmatched, f"these alerts lack a cause or a rule: {unmatched}"
sh(f"ln -s {cairn} bin/cairn; ln -s {cairnctl} bin/cairnctl; promtool check rules {MONITORING}/alerts.yaml")
# In memory, so that only the scene with the slow disk has slow syncs.
sh("mkdir scenes; mount -t tmpfs none scenes")
os.chdir("scenes")
start_prometheus()
with ThreadPoolExecutor(SCENES_AT_ONCE) as pool:
    list(pool.map(perform, [play for play in PLAYS if play.__name__ in chosen or not chosen]))
if not chosen:
    check_dashboard()
