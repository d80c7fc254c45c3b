# SPDX-License-Identifier: Apache-2.0
"""Types the `console` blocks of a page into one shell of a booted Debian.

Holds     `...` on the page stands for any text, and an id for the one that the server prints in its place.
Never     changes a command otherwise: this system has the default ports, unlike that of tests/tests/tour.rs.
"""

import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from support import until

ID = re.compile(r"\b[0-9a-f]{16}\b")
# Bash prints this beside any later command, once it notices that a job has ended.
JOB_NOTICE = re.compile(r"^bash: line \d+: +\d+ Terminated .*\n", re.MULTILINE)


def steps(page: str) -> Iterator[tuple[str, str, str]]:
    """Yields each command, what the reader types into it, and what it prints."""
    for block in re.findall(r"```console(\n.*?)```", page, re.DOTALL):
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = step.partition("\n")
            # The reader answers a prompt with lines, and ends them with an empty one.
            answer = re.compile(r"(?<=:\n)(?:.+\n)*\n")
            if "--interactive" in command:
                yield command, "".join(answer.findall(output)), answer.sub("", output)
            else:
                yield command, "", output


def pattern(output: str) -> str:
    """Returns a pattern with one group for each id."""
    lines = re.escape(output).replace("\\.\\.\\.\\\n", "\0").replace("\\.\\.\\.", ".*")
    # At the end of a line, `...` stands for the rest of it. Alone it stands for any lines.
    lines = re.sub(r"(?<![^\n\0])\0", lambda _: "(?:.*\n)*", lines).replace("\0", ".*\n")
    return ID.sub("([0-9a-f]+)", lines)


def type_page(inside: Callable[[str], str], page: str, first_line: str) -> int:
    """Returns the number of commands. The system's root is ./root."""
    shell = subprocess.Popen(["bash", "-c", inside("cd /srv; exec bash")], stdin=subprocess.PIPE, text=True, bufsize=1)
    print(first_line, file=shell.stdin)
    ids: dict[str, str] = {}
    count = 0
    for count, (command, typed, wanted) in enumerate(steps(page), 1):
        command = ID.sub(lambda found: ids[found[0]], command)
        Path(f"root/srv/input-{count}").write_text(typed)
        print(f"{{ {command}\n}} <input-{count} >output-{count} 2>&1; : >done-{count}", file=shell.stdin)
        until(command, Path(f"root/srv/done-{count}").exists)

        def printed(file: Path = Path(f"root/srv/output-{count}")) -> str:
            return JOB_NOTICE.sub("", file.read_text())

        if command.endswith("&"):
            until(f"the output of {command}", lambda: printed().count("\n") >= wanted.count("\n"))  # noqa: B023
        found = re.fullmatch(pattern(wanted), printed())
        assert found, f"$ {command}\n{printed()}\nThe page says:\n{wanted}"
        for on_page, real in zip(ID.findall(wanted), found.groups(), strict=True):
            assert ids.setdefault(on_page, real) == real, f"$ {command}\n{printed()}"
    shell.communicate()
    return count
