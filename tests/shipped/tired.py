# SPDX-License-Identifier: Apache-2.0
"""One cluster lives through a seeded sequence of procedures, which a tired operator runs.

Owns      the procedures and their mistakes. The arguments after the programs are a public key of age, the file of its
          secret key, the seed, and the number of steps.
Holds     any procedure can follow any other. A CA rotation stays open across steps, so others run in the middle of it.
Never     restores a source that ends before a revocation. The manual says to repeat such a revocation.
"""

import json
import random
import sys
import time
from collections.abc import Callable

from machines import Machine
from support import sh, until
from tired_operator import MEMBERS, Operator, interrupt, note, run, wait_for_timeline
from witness import APP, accepts, served_cluster

RECIPIENT, IDENTITY, SEED, LENGTH = sys.argv[3:]
ROTATIONS_MAX = 4


def replace_member(operator: Operator) -> None:
    member = operator.any()
    member.power_off()
    if rng.random() < 0.5:
        operator.empty(member)
        # Neither command may bring the member back without its data.
        run(member.init_line())
        run(f"{member.env} cairn join {member.address} {member.flags}")
        meet(operator, [member])
        member.power_off()
    operator.remove(member)
    operator.join(rng.choice([member, Machine()]))


def revoke(operator: Operator) -> None:
    name = f"user{next(operator.witness.numbers)}"
    sh(operator.ctl_line(f"user add {name} --with-certificate"))
    sh(operator.ctl_line(f"user grant-role {name} root"))
    assert accepts(operator.any(), f"{name}.certs/client")
    # A restore to this write has the user and the key.
    operator.witness.write(operator.production)
    key = next(key["id"] for key in operator.certificates()["keys"] if key["name"] == name)
    operator.type(operator.ctl_line(rng.choice([f"user delete {name}", f"certificate revoke {key}"])))
    operator.witness.revoke(f"{name}.certs/client")


def is_rotating(operator: Operator) -> bool:
    return bool(operator.certificates()["authority"]["next_id"])


def rotate(operator: Operator) -> None:
    """Begins a rotation and leaves it open, or finishes or aborts the one that is open."""
    if is_rotating(operator):
        end_rotation(operator, is_abort=rng.random() < 0.4)
        return
    operator.type(operator.ctl_line("certificate rotate-ca"))
    if rng.random() < 0.5:
        operator.renew_app()


def end_rotation(operator: Operator, is_abort: bool) -> None:
    listed = operator.certificates()
    dropped_id = listed["authority"]["next_id" if is_abort else "id"]
    if any(key["name"] == "app" and key["authority_id"] == dropped_id for key in listed["keys"]):
        operator.witness.revoke(APP)
    line = operator.ctl_line(f"certificate rotate-ca {'--abort' if is_abort else ''}")
    # A repeated `rotate-ca` would begin the next rotation.
    if is_abort:
        operator.type(line)
    for _ in range(ROTATIONS_MAX):
        operator.renew_app()
        run(line)
        if not is_rotating(operator):
            note("a rotation is aborted" if is_abort else "a rotation ends")
            operator.renew_app()
            return
    raise AssertionError("the rotation does not end")


def lose_quorum(operator: Operator) -> None:
    survivor = operator.any()
    if rng.random() < 0.5:
        survivor.power_off()
        operator.witness.write([member for member in operator.production if member is not survivor])
    old = operator.give_up_production()
    if rng.random() < 0.5:
        survivor.power_on()
    _, said = operator.type(survivor.init_line(f"--from {survivor.dir}/data {rng.choice(['', '--replace'])}"))
    operator.take_as_production(survivor, old, said)


def abandon_recovery(operator: Operator) -> None:
    """The lost members return while `init` runs, so the operator interrupts it. Later they fail for good."""
    survivor = operator.any()
    operator.stop_backup()
    for member in operator.production:
        member.power_off()
    line = survivor.init_line(f"--from {survivor.dir}/data {rng.choice(['', '--replace'])}")
    store = (survivor.dir / "data/member").stat().st_ino
    step = rng.choice(["Reading", "Using"])
    said = interrupt(line, lambda printed: printed.startswith(step))
    if (survivor.dir / "data/member").exists() and (survivor.dir / "data/member").stat().st_ino == store:
        note("a recovery is abandoned")
        for member in operator.production:
            member.power_on()
        operator.check()
        said = ""
        old = operator.give_up_production()
    else:
        old = [member for member in operator.production if member is not survivor]
    operator.take_as_production(survivor, old, said + run(line)[1])


def lose_everything(operator: Operator) -> None:
    source = operator.wait_for_backup()
    if rng.random() < 0.5:
        lines = json.loads(sh("cairnctl backup list backup --json"))["lines"]
        first = next(line for line in lines if source.endswith(line["line"]))["spans"][-1]["from_revision"]
        points = sorted(write.revision for write in operator.witness.acknowledged if write.revision >= first)
        source += f" --to={rng.choice(points)}"
    operator.stop_backup()
    operator.witness.write(operator.production)
    old = operator.give_up_production()
    founder = rng.choice([Machine(), rng.choice(old)])
    if founder in old:
        source += rng.choice(["", " --replace"])
        status, said = run(founder.init_line(source))
        assert status != 0, f"a backup has replaced a newer store\n{said}"
        operator.empty(founder)
    # Without `--line`, the command must refuse or take the only timeline.
    status, said = run(founder.init_line(operator.from_backup)) if rng.random() < 0.3 else (1, "")
    if status != 0:
        _, said = operator.type(founder.init_line(source), lambda: start_afresh(operator, founder))
    operator.take_as_production(founder, old, said)


def start_afresh(operator: Operator, machine: Machine) -> None:
    if rng.random() < 0.5:
        return
    operator.empty(machine)
    has_begun = (machine.dir / "pki/source").exists()
    status, _ = run(machine.init_line())
    # A restore that has changed nothing yet leaves a new machine, on which `init` does what it always does.
    if status == 0:
        assert not has_begun, "an unfinished restore has become an empty cluster"
        operator.empty(machine)
        sh(f"rm {machine.dir}/pki/ca.pem {machine.dir}/pki/ca.key")


def copy_for_staging(operator: Operator) -> None:
    source = operator.wait_for_backup()
    machine = Machine()
    if rng.random() < 0.3:
        note("--copy is forgotten")
        run(machine.init_line(source))
        meet(operator, [machine])
        machine.power_off()
        return
    _, said = operator.type(machine.init_line(f"{source} --copy"), lambda: start_afresh(operator, machine))
    assert machine.is_running(), said
    note("a staging copy is made")
    assert not accepts(machine, APP), "the application can write to the copy"
    # The copy has production's backup target too, and its root key must not work in production.
    backup = operator.start_backup(machine)
    wait_for_timeline(machine, json.loads(machine.ctl("put staging v -w json"))["header"]["revision"])
    backup.kill()
    operator.witness.revoke(f"{machine.dir}/pki/root")
    if operator.staging:
        operator.staging.power_off()
    operator.staging = machine


def bring_back(operator: Operator) -> None:
    if not operator.lost:
        lose_quorum(operator)
    returning = operator.lost.pop(rng.randrange(len(operator.lost)))
    for machine in returning:
        machine.power_on()
    until("a quorum or a stop", lambda: any(not one.is_running() or served_cluster(one) for one in returning))
    operator.witness.write_to_rival(returning)
    meet(operator, returning)
    for machine in returning:
        machine.power_off()
    machine = rng.choice(returning)
    status, said = operator.type(machine.join_line(operator.any()))
    if status != 0:
        assert "has the authority of another cluster" in said, said
        note("join refuses a machine with another CA")
        return
    operator.production.append(machine)
    if operator.witness.check_old_store(machine, said):
        note("join warns of writes in an old store")
    operator.remove(rng.choice(operator.production[:MEMBERS]))


def use_wrong_machine(operator: Operator) -> None:
    """Types commands of other procedures on a member, on a lost machine or on the staging copy."""
    source = operator.wait_for_backup()
    group = rng.choice([operator.production, *operator.lost[-1:], *([[operator.staging]] if operator.staging else [])])
    machine = rng.choice(group)
    own = f"--from {machine.dir}/data"
    lines = [machine.init_line(f"{data} {flag}") for data in (own, source) for flag in ("", "--replace", "--copy")]
    is_lost = group in operator.lost
    # On a lost founder, these would only wait for a quorum.
    if not is_lost:
        lines += [machine.init_line(), machine.init_line("--keep-data")]
    if operator.staging and not is_lost:
        other = operator.any() if machine is operator.staging else operator.staging
        lines.append(machine.join_line(other))
    if group is operator.production and rng.random() < 0.5:
        machine.power_off()
    for line in rng.sample(lines, 3):
        status, _ = run(line)
        note(f"a command on the wrong machine {'is refused' if status else 'succeeds'}")
    if group is operator.production:
        machine.power_on()
        return
    meet(operator, [machine])
    if is_lost:
        machine.power_off()
        operator.lost.remove(group)


def meet(operator: Operator, rivals: list[Machine]) -> None:
    member = next(member for member in operator.production if member not in rivals)
    for rival in rivals:
        # One member that has stopped may leave the others without a quorum.
        if all(other.is_running() for other in rivals) or served_cluster(rival, APP):
            note(f"a second cluster meets {operator.witness.check_rival(member, rival)}")
        elif not rival.is_running():
            note("a second cluster meets a stop")


PROCEDURES: dict[str, Callable[[Operator], None]] = {
    "replace": replace_member,
    "revoke": revoke,
    "rotate": rotate,
    "quorum": lose_quorum,
    "abandon": abandon_recovery,
    "total-loss": lose_everything,
    "staging": copy_for_staging,
    "return": bring_back,
    "wrong-machine": use_wrong_machine,
}
# A rotation takes two steps.
DRAWN = [*PROCEDURES, "rotate"]

print(f"tired operator of seed {SEED}")
rng = random.Random(int(SEED))
tired = Operator(rng, RECIPIENT, IDENTITY)
tired.check()
for number in range(1, int(LENGTH) + 1):
    name = rng.choice(DRAWN)
    began = time.monotonic()
    print(f"step {number} {name}")
    if name != "rotate" and is_rotating(tired):
        note("a procedure runs during a rotation")
    try:
        PROCEDURES[name](tired)
        tired.check()
    except (AssertionError, TimeoutError):
        print(f"seed {SEED} fails. The terminal ends with:\n{sh('tail -n 60 terminal.log')}")
        raise
    print(f"    {time.monotonic() - began:.0f} s")
witness = tired.witness
writes = f"{len(witness.acknowledged)} writes are there, {witness.announced_losses} were announced as lost"
print(f"seed {SEED}: {writes}, {len(witness.revoked)} keys are refused")
