# SPDX-License-Identifier: Apache-2.0
"""Reads a folder of rustdoc's JSON, and finds every public path of Cairn's libraries.

Owns      which crates and paths are offered to other programs.
Holds     a re-export is followed into the crate that defines the item, so an item has one key and many paths.
Never     builds anything, or compares two commits.
"""

import gc
import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# The kind of an item, and the path of its definition. Both are the same in the JSON of each crate that names it.
Key = tuple[str, ...]

FORMAT_VERSION = 57
# The module at a crate's root whose content is shared between Cairn's crates, and not offered to other programs.
INTERNAL = "internal"
# Crates with these sources only test or demonstrate Cairn. Every other crate is checked, also a new one.
TOOLING_SOURCES = re.compile(r"^(tests|benches|tools/xtask)/|/examples/")


@dataclass
class Crate:
    name: str
    json: Json

    def item(self, item_id: int) -> Json:
        item: Json = self.json["index"][str(item_id)]
        return item

    def root(self) -> Json:
        return self.item(self.json["root"])

    def is_tooling(self) -> bool:
        return TOOLING_SOURCES.search(self.root()["span"]["filename"]) is not None

    def key(self, item_id: int | None) -> Key:
        summary = self.json["paths"].get(str(item_id))
        return (summary["kind"], *summary["path"]) if summary else ("unknown", self.name, str(item_id))


def split(tagged: Json | str) -> tuple[str, Any]:
    """Returns the variant and the content of one of rustdoc's enums."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def read_crate(file: Path) -> Crate:
    content = json.loads(file.read_text(encoding="utf-8"))
    if content["format_version"] != FORMAT_VERSION:
        sys.exit(
            f"{file} has format {content['format_version']}, and tools/rustdoc_json.py reads {FORMAT_VERSION}: "
            "use Rust 1.95, or adapt that script"
        )
    return Crate(file.stem, content)


def is_internal(path: str, key: Key) -> bool:
    """Returns whether the path leads to the module `internal` at a crate's root, or through it."""
    _, first, *rest = path.split("::")
    return first == INTERNAL and (bool(rest) or key[0] == "module")


class Workspace:
    """The library crates of one commit, and the public paths of their items."""

    def __init__(self, folder: Path) -> None:
        # The JSON has millions of objects and no cycles, so the cycle collector would only cost time.
        gc.disable()
        crates = map(read_crate, sorted(folder.glob("*.json")))
        self.crates = {crate.name: crate for crate in crates if not crate.is_tooling()}
        if not self.crates:
            sys.exit(f"{folder} has no JSON of a library: run `cargo clean`, and then `cargo xtask test api`")
        self.definitions: dict[Key, tuple[Crate, Json]] = {}
        for crate in self.crates.values():
            self.definitions |= {crate.key(item["id"]): (crate, item) for item in crate.json["index"].values()}

        # The paths that each crate offers to other programs, and those that it only shares with Cairn's crates.
        self.exports: dict[str, list[tuple[str, Key]]] = {}
        self.internal_paths: dict[Key, str] = {}
        for name, crate in self.crates.items():
            exports = sorted(self.walk(crate, crate.root(), name))
            self.exports[name] = [(path, key) for path, key in exports if not is_internal(path, key)]
            self.internal_paths |= {key: path for path, key in exports if is_internal(path, key)}

        # An item goes by its shortest path in its own crate.
        everything = [export for exports in self.exports.values() for export in exports]
        everything.sort(key=lambda export: (not export[0].startswith(export[1][1] + "::"), len(export[0])))
        self.paths = {key: path for path, key in reversed(everything)}

    def children(self, crate: Crate, parent: Json) -> Iterator[tuple[str, Key]]:
        """Yields the names that a module or an enum exports."""
        content = split(parent["inner"])[1]
        for item in map(crate.item, content.get("items", content.get("variants"))):
            kind, inner = split(item["inner"])
            if kind == "use" and inner["is_glob"]:
                if crate.key(inner["id"]) not in self.definitions:
                    sys.exit(f"{crate.name}: no JSON describes `{inner['source']}::*`: re-export its items by name")
                yield from self.children(*self.definitions[crate.key(inner["id"])])
            elif kind == "use":
                yield inner["name"], crate.key(inner["id"])
            elif kind != "impl" and not (kind == "module" and inner["is_stripped"]):
                yield item["name"], crate.key(item["id"])

    def walk(self, crate: Crate, module: Json, prefix: str) -> Iterator[tuple[str, Key]]:
        for name, key in set(self.children(crate, module)):
            yield f"{prefix}::{name}", key
            if key[0] == "module" and key in self.definitions:
                yield from self.walk(*self.definitions[key], f"{prefix}::{name}")
