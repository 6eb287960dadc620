#!/usr/bin/env python3
"""Appends a release's exports to consumer.rs, and writes the three lists beside it.

The lines of earlier releases stay as they are, so those releases are never built again.
"""

import argparse
import itertools
import re
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from compiler import CONSUMER, DEPENDENCIES, EXHAUSTIVE, NAMES, ROOT, Checkout, Compiler
from rustdoc import FORMAT_VERSION, Foreign, Item, Release
from surface import Surface
from syntax import UNNAMEABLE
from uses import Use, Uses

# The public names of the crates and modules in which dependencies define their items.
FACADES = {
    "core": "std",
    "alloc": "std",
    "clap_builder": "clap",
    "serde_core": "serde",
    "rustls::signer": "sign",
}
PATH = re.compile("«(.*?)»")
TRAIT_TEST = re.compile("is_«(.*?)»")


class Consumer:
    """The imports and uses that consumer.rs has."""

    def __init__(self) -> None:
        self.text = CONSUMER.read_text()
        imports = re.findall(r"^use ::(\S+)(?: as (\w+))?;$", self.text, re.MULTILINE)
        self.names = {path: name or path.rsplit("::", 1)[-1] for path, name in imports}
        functions = re.findall(r"^fn f\d+(.*) {\n((?: .*\n)*)", self.text, re.MULTILINE)
        self.function_count = len(functions)
        self.uses = {
            (scope, use)
            for scope, body in functions
            for line in body.splitlines()
            for use in (line.split() if line.startswith(" is_") else [line[1:]])
        }

    def shorten(self, text: str) -> str:
        return PATH.sub(lambda match: self.names[match[1]], text)

    def add_imports(self, paths: set[str]) -> Iterator[str]:
        """Names each new path by its last segment, with a number if that is taken."""
        taken = set(self.names.values())
        for path in sorted(paths - set(self.names)):
            last = path.rsplit("::", 1)[-1]
            # A module always has a number, so that it cannot hide a crate.
            first = last if last[0].isupper() else f"{last}_1"
            candidates = itertools.chain([first], (f"{last}_{n}" for n in itertools.count(2)))
            name = self.names[path] = next(it for it in candidates if it not in taken)
            taken.add(name)
            yield f"use ::{path};" if name == last else f"use ::{path} as {name};"

    def extended(self, version: str, uses: list[Use]) -> str:
        """The source, followed by those of the uses that it lacks."""
        lines = ["", f"// Version {version}.", *self.add_imports(paths_of(uses))]
        traits = sorted({path for use in uses for path in TRAIT_TEST.findall(use.line)})
        helpers = (self.shorten(f"fn is_«{it}»<T: «{it}»>(_: &T) {{}}") for it in traits)
        lines += [it for it in helpers if it not in self.text]
        groups: dict[tuple[str, str], list[str]] = defaultdict(list)
        for use in uses:
            scope, line = self.shorten(use.scope), self.shorten(use.line)
            if (scope, line) not in self.uses:
                self.uses.add((scope, line))
                groups[scope, use.name.rsplit("::", 1)[0] if scope == "()" else ""].append(line)
        for number, ((scope, _), body) in enumerate(groups.items(), self.function_count):
            tests = [it for it in body if it.startswith("is_")]
            rows = [it for it in body if it not in tests] + ([" ".join(tests)] if tests else [])
            lines += [f"fn f{number}{scope} {{", *(f" {it}" for it in rows), "}"]
        return self.text + "\n".join(lines) + "\n"


def collect(release: Release, imported: set[str]) -> list[Use]:
    spelling: dict[Item | Foreign, str] = {}
    for target, exported in release.exports.items():
        # An earlier release's spelling gives the same lines, which are then written once.
        paths = exported.paths()
        spelling[target] = next((path for path in paths if path in imported), paths[0])
    uses = Uses(release, spelling).all()
    return [replace(use, line=use.line.replace(UNNAMEABLE, "_")) for use in uses]


def paths_of(uses: Iterable[Use]) -> set[str]:
    return {path for use in uses for path in PATH.findall(use.scope + use.line)}


def unresolved(compiler: Compiler, paths: Iterable[str]) -> set[str]:
    """The paths that cannot be imported. Rustc reports private ones only after missing ones."""
    left = sorted(paths)
    failed: set[str] = set()
    while errors := compiler.check_text("".join(f"use ::{path} as _;\n" for path in left)):
        if not all(error.lines for error in errors):
            raise SystemExit("".join(error.text for error in errors))
        failed.update(left[line - 1] for error in errors for line in error.lines)
        left = [path for path in left if path not in failed]
    return failed


def spell_foreign_paths(compiler: Compiler, uses: list[Use]) -> list[Use]:
    """Replaces `?a::private::B`, where a dependency defines an item, by a path that it exports."""
    candidates = {}
    for path in paths_of(uses):
        if path.startswith("?"):
            crate, *modules, name = path[1:].split("::")
            crate = FACADES.get(crate, crate)
            modules = [FACADES.get(f"{crate}::{module}", module) for module in modules]
            candidates[path] = [
                "::".join((crate, *kept, name))
                for count in range(len(modules), -1, -1)
                for kept in itertools.combinations(modules, count)
            ]
    failed = unresolved(compiler, itertools.chain(*candidates.values()))
    public = {
        path: next((it for it in paths if it not in failed), path[1:])
        for path, paths in candidates.items()
    }

    def spell(text: str) -> str:
        return PATH.sub(lambda match: f"«{public.get(match[1], match[1])}»", text)

    return [Use(use.name, spell(use.scope), spell(use.line)) for use in uses]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", help="the release, such as 0.4.0")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="its sources, if not these")
    arguments = parser.parse_args()
    consumer = Consumer()
    if f"// Version {arguments.version}.\n" in consumer.text:
        raise SystemExit(f"the consumer has version {arguments.version} already")
    checkout = Checkout(arguments.checkout)
    with tempfile.TemporaryDirectory() as folder:
        checkout.document(Path(folder))
        release = Release(Path(folder))
    if any(it["format_version"] != FORMAT_VERSION for it in release.crates.values()):
        raise SystemExit("this rustdoc writes another format; see FORMAT_VERSION in rustdoc.py")
    compiler = checkout.compiler()
    uses = spell_foreign_paths(compiler, collect(release, set(consumer.names)))
    text = consumer.extended(arguments.version, uses)
    if errors := compiler.check_text(text):
        raise SystemExit("".join(error.text for error in errors) + "Nothing was written.")
    types = sorted(paths[0] for paths in release.exhaustive_types())
    surface = Surface(release)
    versions = surface.versions(checkout.versions())
    CONSUMER.write_text(text)
    header = "# @generated by tests/exports/generate.py. Do not edit."
    for file, lines in {EXHAUSTIVE: types, NAMES: surface.lines(), DEPENDENCIES: versions}.items():
        file.write_text("\n".join([header, *lines]) + "\n")
    print(f"{arguments.version}: {len(uses)} uses, and {len(types)} exhaustive types")


if __name__ == "__main__":
    main()
