# SPDX-License-Identifier: Apache-2.0
"""Writes the pages of docs/reference and the tables of findings, or checks that they are current.

Owns      the layout of those pages, and of the tables of findings in docs/diagnosing.md.
Holds     a flag, command, metric, chart value or finding is described only where it is defined.
Never     changes a file with --check.
"""

import argparse
import csv
import difflib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import metrics

ROOT = Path(__file__).resolve().parents[2]
NOTICE = "<!-- tools/manual/references.py writes this page. Do not edit it. -->"
TABLE_NOTICE = "<!-- tools/manual/references.py writes this table. Do not edit it. -->"
FINDINGS_HEADER = ["ID", "Severity", "Reported when"]

FLAGS_INTRODUCTION = """\
These are the flags of `cairn`, as `cairn --help` lists them. You can set each flag by its environment variable too.
In a [configuration file](../installing.md#configuration-file), its key is its name unless the description gives another,
in which dots separate the levels of the YAML. "Here" marks a difference from etcd."""

COMMANDS_INTRODUCTION = """\
Add `--help` to any command to see its arguments and flags. Without a command, `cairn` runs a member with the
[server flags](flags.md)."""

METRICS_INTRODUCTION = """\
A member serves Prometheus metrics at `/metrics` on its client port and on `--listen-metrics-urls`. Metrics for TLS, the
audit log, prefix quotas and rate limits appear once you use that feature. See also the
[alert rules and the dashboard](../operating.md#prometheus-alerts-and-grafana-dashboard)."""

VALUES_INTRODUCTION = "These are the values of [the Helm chart](../kubernetes.md), from its `values.yaml`."


def page(title: str, parts: list[str]) -> str:
    return "\n\n".join([f"# {title}", NOTICE, *parts]) + "\n"


def table(header: list[str], rows: list[list[str]]) -> str:
    assert rows, f"the table of {header} is empty"
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def code(text: str) -> str:
    return f"`{text}`" if text else ""


def help_of(program: Path, command: str = "") -> str:
    return subprocess.check_output([program, *command.split(), "--help"], text=True)


def flag_section(name: str, kind: str, default: str, lines: str) -> str:
    """Each flag has a heading, so that links and the site's search can lead to it."""
    first_words = "Here:|No effect here:|Refused here:|Key in the config file:|It has no key"
    parts = re.split(rf"\n +(?={first_words})", re.sub(r"\S+://[^\s,]+|\*", r"`\g<0>`", lines))
    description, *notes = [" ".join(part.split()) for part in parts]
    is_switch = not kind
    if default or is_switch:
        notes.append(f"Default: {code(default or 'false')}")
    if name != "version":
        notes.append(f"Environment variable: `ETCD_{name.upper().replace('-', '_')}`")
    return f"### `--{name}`\n\n{description}\n" + "".join(f"\n- {note}" for note in notes)


def flags_page(cairn: Path) -> str:
    parts = [FLAGS_INTRODUCTION]
    for section in help_of(cairn).split("\n\n"):
        title, _, body = section.partition("\n")
        if not body.startswith("  --"):
            continue
        parts.append(f"## {title}")
        flags = re.findall(r"^  --(\S+)( \w+)?(?: \((.*)\))?((?:\n {8}.*)+)", body, re.MULTILINE)
        if flags:
            assert len(flags) == section.count("\n  --"), f"a flag of {title} has another form"
            parts += [flag_section(*flag) for flag in flags]
        else:
            parts.append(", ".join(code(name.strip()) for name in body.split(",")))
    return page("Server flags", parts)


def commands_below(program: Path, command: str = "") -> Iterator[tuple[str, str]]:
    """Yields each command that has no subcommands, with its description."""
    text = help_of(program, command)
    lists = re.findall(r"^(?:Commands|.* commands):((?:\n  .*)+)", text, re.MULTILINE)
    listed = re.findall(r"^  (\S+)\s+(.*(?:\n   .*)*)", "".join(lists), re.MULTILINE)
    if not command:
        # The daemon lists its commands as lines of its usage.
        listed += re.findall(r"^ +cairn (\S+).*?  +(.*?)(?:, see .*)?$", text, re.MULTILINE)
    for name, description in listed:
        if name != "help":
            path = f"{command} {name}".strip()
            yield from list(commands_below(program, path)) or [(path, " ".join(description.split()))]


def commands_page(programs: dict[str, Path]) -> str:
    parts = [COMMANDS_INTRODUCTION]
    for name, program in programs.items():
        rows = [[code(f"{name} {path}"), text[0].upper() + text[1:]] for path, text in commands_below(program)]
        parts += [f"## {name}", table(["Command", "Description"], rows)]
    return page("Commands", parts)


def metrics_page(cairn: Path, cairnctl: Path) -> str:
    header = ["Metric and labels", "Type", "Description"]

    def row(name: str, labels: list[str], kind: str, description: str) -> list[str]:
        return [code(name) + (f"<br>by {', '.join(map(code, labels))}" if labels else ""), kind, description]

    found = sorted(metrics.collect(cairn, cairnctl).items())
    own = [row(name, metric.labels, metric.kind, metric.description) for name, metric in found]
    of_backups = [each for each in own if each[0].startswith("`cairn_backup_")]
    of_members = [each for each in own if each not in of_backups]
    # The tests hold the daemon to this table.
    with (ROOT / "tests/rules/metrics.tsv").open(encoding="utf-8") as file:
        rules = list(csv.DictReader(file, delimiter="\t", quoting=csv.QUOTE_NONE))
    served = [rule for rule in rules if rule["cairn"].startswith("served") and not rule["name"].startswith("cairn_")]
    of_etcd = [row(rule["name"], re.findall(r"\w+", rule["labels"]), rule["type"], rule["help"]) for rule in served]
    parts = [METRICS_INTRODUCTION, "## Cairn's own metrics", table(header, of_members)]
    parts += ["## Backup metrics", "`cairnctl backup --listen-metrics` exports these.", table(header, of_backups)]
    parts += ["## etcd's metrics", "Metrics about peers appear only in a cluster with several members."]
    return page("Metrics", [*parts, table(header, of_etcd)])


def values_page() -> str:
    """A YAML parser would drop the comments. Each value is on one line, below its comment."""
    rows = []
    parents: list[str] = []
    comment: list[str] = []
    for line in (ROOT / "tools/dist/helm/cairn/values.yaml").read_text("utf-8").splitlines():
        if line.lstrip().startswith("#"):
            comment.append(line.lstrip("# "))
            continue
        if line:
            entry = re.fullmatch(r"( *)(\w+): ?(.*)", line)
            assert entry, f"values.yaml has a line of another form: {line}"
            indent, key, default = entry.groups()
            parents = [*parents[: len(indent) // 2], key]
            if default or comment:
                rows.append([code(".".join(parents)), code(default), " ".join(comment)])
        comment = []
    return page("Helm chart values", [VALUES_INTRODUCTION, table(["Value", "Default", "Description"], rows)])


def findings_table(files: list[Path]) -> str:
    """A comment `// finding: ID | SEVERITY | REPORTED WHEN` stands above the function that makes the finding."""
    source = "".join(file.read_text("utf-8") for file in files if file.name != "tests.rs")
    comments = re.findall(r"^ *// finding: (.*(?:\n *//     .*)*)", source, re.MULTILINE)
    rows = sorted(re.sub(r"\n *// +", " ", comment).split(" | ") for comment in comments)
    described = [name for name, _, _ in rows]
    # An ID is the first argument of `Finding::new`, or comes from a tuple that begins with it.
    defined = set(re.findall(r'Finding::new\(\s*"([a-z-]+)"', source))
    defined |= set(re.findall(r'\s\(\s*"([a-z]+-[a-z-]+)",\s+(?:format!|")', source))
    faults = [f"the finding {name} needs one comment `// finding:`" for name in defined if described.count(name) != 1]
    faults += [f"no finding has the ID {name}" for name in described if f'"{name}"' not in source]
    if faults:
        sys.exit("\n".join(sorted(faults)))
    return table(FINDINGS_HEADER, [[code(name), severity, text] for name, severity, text in rows])


def diagnosing_page() -> str:
    """Only the two tables of findings are generated: those of a cluster, and those of the disk test."""
    commands = ROOT / "tools/cairnctl/src/commands/insight"
    disk_test = commands / "disk_test.rs"
    files = {*(ROOT / "proto/insight/src/diagnosis").glob("*.rs"), *commands.glob("*.rs")}
    tables = [findings_table(sorted(files - {disk_test})), findings_table([disk_test])]
    blocks = (ROOT / "docs/diagnosing.md").read_text("utf-8").split("\n\n")
    places = [place + 1 for place, block in enumerate(blocks) if block == TABLE_NOTICE]
    for place, text in zip(places, tables, strict=True):
        blocks[place] = text
    return "\n\n".join(blocks)


def main() -> None:
    parser = argparse.ArgumentParser(description="Writes the pages of docs/reference, and the tables of findings.")
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a page is out of date")
    names = ["cairn", "cairnctl", "engine"]
    for name in names:
        parser.add_argument(name, type=Path, help="the path of this binary")
    arguments = parser.parse_args()
    programs = {name: getattr(arguments, name).absolute() for name in names}
    pages = {
        "reference/flags.md": flags_page(programs["cairn"]),
        "reference/commands.md": commands_page(programs),
        "reference/metrics.md": metrics_page(programs["cairn"], programs["cairnctl"]),
        "reference/chart-values.md": values_page(),
        "diagnosing.md": diagnosing_page(),
    }
    faults: list[str] = []
    for name, text in pages.items():
        file = ROOT / "docs" / name
        if not arguments.check:
            file.write_text(text, "utf-8")
        elif (old := file.read_text("utf-8")) != text:
            faults.append(f"docs/{name} is out of date: run tools/manual/references.py without --check")
            faults += difflib.unified_diff(old.splitlines(), text.splitlines(), lineterm="", n=0)
    if faults:
        sys.exit("\n".join(faults))


if __name__ == "__main__":
    main()
