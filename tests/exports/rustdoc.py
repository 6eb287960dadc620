"""Reads the rustdoc JSON of one release, and finds every public path of every item."""

import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = Any

# Of Rust 1.95. The generator needs exactly this format. The check reads little of it, and its
# planted types show whether it understands another.
FORMAT_VERSION = 57


@dataclass(frozen=True)
class Item:
    """An item, by the crate that defines it and its id there."""

    crate: str
    id: int


@dataclass(frozen=True)
class Foreign:
    """An item of a dependency, by the path of its definition."""

    path: tuple[str, ...]


@dataclass
class Exported:
    """The paths of an item. Those through a hidden alias come last."""

    visible: list[str] = field(default_factory=list)
    hidden: list[str] = field(default_factory=list)

    def paths(self) -> list[str]:
        return [p for paths in (self.visible, self.hidden) for p in sorted(paths, key=brevity)]


def brevity(path: str) -> tuple[int, int, str]:
    return path.count("::"), len(path), path


def kind_of(item: Json) -> str:
    return str(next(iter(item["inner"])))


def is_open(item: Json) -> bool:
    """Whether a struct, an enum or a variant can gain members without breaking other crates."""
    if "non_exhaustive" in item["attrs"]:
        return True
    shape = item["inner"][kind_of(item)].get("kind", "plain")
    if isinstance(shape, str):
        return False
    ((kind, fields),) = shape.items()
    # Rustdoc strips private fields.
    return None in fields if kind == "tuple" else bool(fields["has_stripped_fields"])


class Release:
    """The library crates of one release."""

    def __init__(self, folder: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in folder.glob("*.json")}
        self.definitions: dict[tuple[str, ...], Item] = {}
        for name, crate in self.crates.items():
            for number, summary in crate["paths"].items():
                if summary["crate_id"] == 0:
                    self.definitions[(summary["kind"], *summary["path"])] = Item(name, int(number))
        self.exports: dict[Item | Foreign, Exported] = defaultdict(Exported)
        for name, crate in sorted(self.crates.items()):
            self.walk(Item(name, crate["root"]), name, False, ())

    def exhaustive_types(self) -> Iterator[list[str]]:
        """The paths of each such type that other crates can reach. Its definition's comes last."""
        for (kind, *definition), item in sorted(self.definitions.items()):
            described = self.crates[item.crate]["index"].get(str(item.id))
            if kind in {"struct", "enum"} and described and not is_open(described):
                yield [*self.exports.get(item, Exported()).paths(), "::".join(definition)]

    def json(self, item: Item) -> Json:
        return self.crates[item.crate]["index"][str(item.id)]

    def children(self, parent: Item, ids: list[int | None]) -> list[Json]:
        """The members that are public. Rustdoc leaves out the others."""
        index = self.crates[parent.crate]["index"]
        return [index[str(number)] for number in ids if str(number) in index]

    def resolve(self, crate: str, number: int) -> Item | Foreign | None:
        """Follows an id to its definition, also in another crate. None for a private item."""
        summary = self.crates[crate]["paths"].get(str(number))
        if summary is None or summary["crate_id"] == 0:
            return Item(crate, number) if str(number) in self.crates[crate]["index"] else None
        if summary["path"][0] not in self.crates:
            return Foreign(tuple(summary["path"]))
        return self.definitions.get((summary["kind"], *summary["path"]))

    def walk(self, module: Item, path: str, hidden: bool, parents: tuple[Item, ...]) -> None:
        for name, target, is_hidden in self.names(module):
            exported = self.exports[target]
            (exported.hidden if hidden or is_hidden else exported.visible).append(f"{path}::{name}")
            if self.kind(target) == "module" and isinstance(target, Item) and target not in parents:
                self.walk(target, f"{path}::{name}", hidden or is_hidden, (*parents, module))

    def kind(self, target: Item | Foreign) -> str:
        return kind_of(self.json(target)) if isinstance(target, Item) else "foreign"

    def names(self, module: Item) -> Iterator[tuple[str, Item | Foreign, bool]]:
        """The names that a module exports, with their targets and whether they are hidden."""
        inner = self.json(module)["inner"]
        ids = inner["module"]["items"] if "module" in inner else inner["enum"]["variants"]
        explicit = set()
        globs = []
        for child in self.children(module, ids):
            hidden = "doc(hidden)" in str(child["attrs"]) or child["deprecation"] is not None
            use = child["inner"].get("use")
            target = self.resolve(module.crate, use["id"] if use else child["id"])
            if target is None:
                raise SystemExit(f"{module.crate}: cannot follow {use}")
            if use and use["is_glob"]:
                globs.append((target, hidden))
            elif name := use["name"] if use else child["name"]:
                explicit.add(name)
                yield name, target, hidden
        for source, hidden in globs:
            if isinstance(source, Foreign):
                raise SystemExit(f"{module.crate}: cannot list {'::'.join(source.path)}::*")
            for name, target, is_hidden in self.names(source):
                if name not in explicit:
                    yield name, target, hidden or is_hidden
