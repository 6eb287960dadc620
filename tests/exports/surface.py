"""Lists a workspace's exports by name, and finds the new ones that must not be frozen."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from rustdoc import Foreign, Item, Json, Release, kind_of
from uses import field_ids

# The name of each library, by the folder of its sources.
Roots = Mapping[Path, str]

STANDARD_CRATES = {"std", "core", "alloc"}
# `ureq::unversioned` has the trait `Transport`, and may break in any minor version.
BREAKS_IN_MINOR_VERSIONS = {"ureq"}
# Comments, strings, quoted quotes and re-exports, none of which is a use.
IGNORED = re.compile(
    r"""//.*|\bb?r(#*)"(?s:.*?)"\1|"(?s:[^"\\]|\\.)*"|'\\?"'|\bpub use [^;]*;""",
)


@dataclass(eq=False)
class Export:
    """An item, or one of its members: `field`, `method()`, `Variant` or `Variant::field`."""

    item: Item | Foreign
    # The item's paths. Its definition's comes last, for a type that can be reached but not named.
    paths: list[str]
    member: str = ""
    signature: list[Json] = field(default_factory=list)
    # The traits that a type implements, with their members.
    implementations: list[Json] = field(default_factory=list)
    # The variant or enum with which this member stands or falls, since it cannot be private.
    part_of: str | None = None

    def crate(self) -> str:
        return self.item.crate if isinstance(self.item, Item) else self.paths[0].split("::")[0]

    def label(self) -> str:
        return f"{self.paths[0]}::{self.member}" if self.member else self.paths[0]

    def names(self) -> set[str]:
        texts = [self.member] if self.member else self.paths
        return {it.rsplit("::", 1)[-1].removesuffix("()") for it in texts}


def exports_of(release: Release) -> Iterator[Export]:
    paths = {target: it.paths() for target, it in release.exports.items()}
    for (kind, *definition), item in release.definitions.items():
        is_reachable = str(item.id) in release.crates[item.crate]["index"]
        if kind in {"struct", "enum", "union", "trait"} and is_reachable and item not in paths:
            paths[item] = ["::".join(definition)]
    for target, spellings in paths.items():
        if isinstance(target, Foreign):
            yield Export(target, spellings)
        else:
            yield from with_members(release, target, spellings)


def with_members(release: Release, item: Item, paths: list[str]) -> Iterator[Export]:
    ((kind, inner),) = release.json(item)["inner"].items()
    owner = Export(item, paths, signature=[inner])
    yield owner

    def members(ids: list[int | None], *context: Json) -> Iterator[Export]:
        for it in release.children(item, ids):
            name = it["name"] + "()" * (kind_of(it) == "function")
            yield Export(item, paths, name, [it["inner"], *context])

    if kind in {"struct", "union"}:
        yield from members(field_ids(inner.get("kind", inner)))
    elif kind == "trait":
        yield from members(inner["items"])
    elif kind == "enum":
        for variant in members(inner["variants"]):
            yield replace(variant, part_of=owner.label())
            for it in members(field_ids(variant.signature[0]["variant"]["kind"])):
                yield replace(it, member=f"{variant.member}::{it.member}", part_of=variant.label())
    if kind in {"struct", "union", "enum", "trait"}:
        for described in release.children(item, inner.get("impls", inner.get("implementations"))):
            block = described["inner"]["impl"]
            if not block["trait"]:
                yield from members(block["items"], block)
            elif not block["blanket_impl"] and not block["is_synthetic"]:
                owner.implementations += [block, *release.children(item, block["items"])]


def ids_in(node: Json) -> Iterator[int]:
    """The ids of the types and traits that some of rustdoc's JSON mentions."""
    if isinstance(node, dict):
        if "path" in node and "id" in node:
            yield node["id"]
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from ids_in(child)


def names_by_crate(sources: Iterable[Path], roots: Roots) -> dict[str, set[str]]:
    """The words in each library. Programs, tests and benches are other crates, and have no name."""
    names = defaultdict(set)
    for file in sources:
        is_program = file.name == "main.rs" or "/src/bin/" in str(file)
        crates = [roots[it] for it in file.parents if it in roots and not is_program]
        words = re.findall(r"\w+", IGNORED.sub(" ", file.read_text()))
        names[crates[0] if crates else ""].update(words)
    return names


def series(crate: str, version: str) -> list[str]:
    """The part of a version that compatible versions share, by Cargo's rule."""
    numbers = version.split("+")[0].split(".", 2)
    length = next((place + 1 for place, it in enumerate(numbers) if it != "0"), 3)
    return numbers[: max(length, 2 if crate in BREAKS_IN_MINOR_VERSIONS else 1)]


def incompatible(released: Iterable[str], current: Iterable[str]) -> list[str]:
    """The released dependencies that have changed. Each line is a crate and its version."""
    now = [(crate, series(crate, version)) for crate, version in map(str.split, current)]
    before = [(crate, series(crate, version)) for crate, version in map(str.split, released)]
    changed = {it[0] for it in before + now if (it in before) != (it in now)}
    return sorted(changed & {crate for crate, _ in before})


class Surface:
    """The exports of a release, or of the present sources."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.exports = list(exports_of(release))

    def lines(self) -> list[str]:
        """One line for each item, with its shortest path and its members."""
        members = defaultdict(set)
        for it in self.exports:
            members[it.paths[0]].add(it.member)
        return sorted(path + " ".join(sorted(names)) for path, names in members.items())

    def absent_from(self, lines: Iterable[str]) -> list[Export]:
        """A released item may have moved, since one of its paths suffices."""
        released = {(path, it) for path, *members in map(str.split, lines) for it in ["", *members]}
        return [
            it for it in self.exports if released.isdisjoint((path, it.member) for path in it.paths)
        ]

    def unused(self, new: list[Export], sources: Iterable[Path], roots: Roots) -> list[Export]:
        """The new exports that no other crate names, or needs for one that it names."""
        names = names_by_crate(sources, roots)
        new_items = {it.item for it in new if not it.member}
        left: list[Export] = new
        used: set[str] = set()
        needed: set[Item | Foreign | None] = set()

        def is_used(it: Export) -> bool:
            is_named = any(it.names() & found for key, found in names.items() if key != it.crate())
            if not it.member:
                return is_named or it.item in needed
            if it.item in new_items and it.paths[0] not in used:
                return False
            return is_named or it.member.isdigit() or it.part_of in used

        while found := list(filter(is_used, left)):
            left = [it for it in left if it not in found]
            for it in found:
                used.add(it.label())
                ids = ids_in(it.signature + it.implementations)
                needed.update(self.release.resolve(it.crate(), number) for number in ids)
        return left

    def dependencies(self, crate: str, node: Json) -> Iterator[tuple[str, str]]:
        """The name and the metadata file of each dependency that a part of `crate` mentions."""
        described = self.release.crates[crate]
        for number in ids_in(node):
            target = self.release.resolve(crate, number)
            if isinstance(target, Foreign) and target.path[0] not in STANDARD_CRATES:
                origin = described["paths"][str(number)]["crate_id"]
                yield target.path[0], Path(described["external_crates"][str(origin)]["path"]).name
            elif isinstance(target, Item) and self.release.kind(target) == "type_alias":
                yield from self.dependencies(target.crate, self.release.json(target)["inner"])

    def exposed_by(self, it: Export) -> set[str]:
        """The dependencies in a signature. Implementing one's trait is allowed."""
        if isinstance(it.item, Foreign):
            return {it.item.path[0]} - STANDARD_CRATES
        return {name for name, _ in self.dependencies(it.crate(), it.signature)}

    def versions(self, by_file: Mapping[str, str]) -> list[str]:
        """The name and the version of each dependency in a signature, a trait or a re-export."""
        nodes = [(it.crate(), it.signature + it.implementations) for it in self.exports]
        for name, crate in self.release.crates.items():
            uses = (it["inner"].get("use") for it in crate["index"].values())
            nodes += [(name, [{"path": it["source"], "id": it["id"]}]) for it in uses if it]
        found = {pair for crate, node in nodes for pair in self.dependencies(crate, node)}
        return sorted({f"{name} {by_file[file]}" for name, file in found})
