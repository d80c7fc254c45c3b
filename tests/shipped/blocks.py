# SPDX-License-Identifier: Apache-2.0
"""Finds the commands of the manual. As a program, it checks that each `sh` block is typed or listed as untested.

Owns      the name of a section, which is its page and anchor, and the rule for which `text` block is an output.
Never     runs a command: typist.py does.
"""

import re
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
UNTYPED = "tests/rules/untyped.tsv"
ELEMENT = re.compile(
    r"^#+ (?P<heading>[^\n]+)$|^(?P<step>\d+\.) |^ *```(?P<language>\w*)\n(?P<text>.*?)^ *```$",
    re.MULTILINE | re.DOTALL,
)
PROMPT = re.compile(r"^\$ ", re.MULTILINE)


@dataclass
class Block:
    commands: str
    # For an `sh` block, this is the first `text` block after it in the same step.
    output: str | None = None
    # What the reader types at the prompts of a command in a `console` block.
    answers: str = ""

    def lines(self) -> list["Block"]:
        """Returns a block for each line, for a reader who changes the machine or copies a value between two."""
        assert self.output is None, "the output would belong to no line"
        return [Block(line) for line in self.commands.splitlines()]


def sections_of(page: Path) -> dict[str, list[Block]]:
    sections: dict[str, list[Block]] = {}
    name, last = page.name, None
    for element in ELEMENT.finditer(page.read_text()):
        if element["heading"]:
            anchor = re.sub(r"[^\w -]", "", element["heading"].lower()).replace(" ", "-")
            name = f"{page.relative_to(ROOT)}#{anchor}".removeprefix("docs/")
        if element["language"] == "text" and last:
            last.output = textwrap.dedent(element["text"])
        last = Block(textwrap.dedent(element["text"])) if element["language"] == "sh" else None
        if last:
            sections.setdefault(name, []).append(last)
    return sections


def all_pages() -> list[Path]:
    return [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]


def all_sections() -> dict[str, list[Block]]:
    return {name: blocks for page in all_pages() for name, blocks in sections_of(page).items()}


def console_commands(page: Path) -> list[Block]:
    """Returns one block for each command in the `console` blocks of a page."""
    elements = [element for element in ELEMENT.finditer(page.read_text()) if element["language"] == "console"]
    sessions = [textwrap.dedent(element["text"]) for element in elements]
    return [console_command(text) for session in sessions for text in PROMPT.split(session)[1:]]


def console_command(text: str) -> Block:
    command = output = answers = ""
    is_prompted = False
    for line in text.splitlines():
        if not command or command.endswith("\\\n"):
            command += f"{line}\n"
        elif is_prompted:
            answers += f"{line}\n"
            # The reader ends an answer with an empty line.
            is_prompted = bool(line)
        else:
            output += f"{line}\n"
            is_prompted = "--interactive" in command and line.endswith(":")
    return Block(command, output, answers)


def check() -> list[str]:
    sections = all_sections()
    scenes = "".join(path.read_text() for path in Path(__file__).parent.glob("manual_*.py"))
    typed = set(re.findall(r'section\("([^"]+)"\)', scenes))
    listed = {row.split("\t")[0] for row in (ROOT / UNTYPED).read_text().splitlines()[1:]}
    for kind, names in ("typed by the rows `manual` and `kubelet`", typed), (f"listed in {UNTYPED}", listed):
        print(f"{sum(len(sections.get(name, [])) for name in names)} blocks are {kind}")
    faults = [f"{name}: type its commands, or list it in {UNTYPED}" for name in sections.keys() - typed - listed]
    faults += [
        f"{name}: the manual has no such section with an `sh` block" for name in (typed | listed) - sections.keys()
    ]
    faults += [f"{name}: it is typed, so remove it from {UNTYPED}" for name in typed & listed]
    return sorted(faults)


if __name__ == "__main__":
    sys.exit("\n".join(check()) or None)
