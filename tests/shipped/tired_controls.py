# SPDX-License-Identifier: Apache-2.0
"""Each check of witness.py fails where its promise is really broken.

Owns      these cases. They use what the manual warns of: a snapshot knows nothing of what came after it.
Never     changes the programs under test.
"""

from collections.abc import Callable

from machines import Machine
from support import sh
from witness import PREFIX, BrokenPromiseError, Witness, check_findings


def fails(wanted: str, check: Callable[[], object]) -> None:
    try:
        check()
    except BrokenPromiseError as error:
        assert str(error).startswith(wanted), error
        print(f"as it must: {error}")
    else:
        raise AssertionError(f"the witness has missed a case of this kind: {wanted}")


def restore() -> Machine:
    machine = Machine()
    sh(f"mkdir -p {machine.dir}/pki; cp {first.dir}/pki/ca.pem {first.dir}/pki/ca.key {machine.dir}/pki")
    return machine.init("--from early.db --accept-loss running-source")


witness = Witness()
first = Machine().init()
first.add_user("app")
first.add_user("eve")
early = witness.write([first])
first.at("snapshot save early.db")
late = witness.write([first])
first.at("user delete eve")
witness.revoke("eve.certs/client")
witness.check_writes([first])
witness.check_keys(first)
fails("wrong verdict", lambda: check_findings(first, ["member-down"], patience_s=1))
for key, value in (late.number, "other"), (late.number + 1, f"v{late.number + 1}"):
    first.at(f"put {PREFIX}{key} {value}")
    fails("invented write", lambda: witness.check_writes([first]))
    first.at(f"put {PREFIX}{late.number} v{late.number}")
first.kill()

restored = restore()
fails("revoked key", lambda: witness.check_keys(restored))
for said in "", f"may be lost     writes after revision {late.revision}: the missing voters were a quorum":
    witness.accept_printed_loss(restored, said, kept=early)
    fails("hidden loss", lambda: witness.check_writes([restored]))
said = f"point        revision {late.revision - 1}, as of now"
# No output excuses the loss of a write that the source was known to have.
witness.accept_printed_loss(restored, said, kept=late)
fails("hidden loss", lambda: witness.check_writes([restored]))
witness.accept_printed_loss(restored, said, kept=early)
witness.check_writes([restored])

said = sh(first.join_line(restored))
fails("hidden loss", lambda: witness.check_old_store(first, said.replace("Warning", "")))

# Neither of two restores on new machines knows the other's address.
sibling = restore()
first.kill()
restored.kill()
other_sibling = restore()
fails("unnoticed cluster", lambda: witness.check_rival(sibling, other_sibling, patience_s=1))
