"""Checks that released exports are unchanged, and new ones allowed. Planted faults must fail."""

import tempfile
from dataclasses import dataclass
from pathlib import Path

from compiler import (
    CONSUMER,
    DEPENDENCIES,
    EXHAUSTIVE,
    NAMES,
    ROOT,
    Checkout,
    Compiler,
    extern_flags,
    rustdoc,
)
from rustdoc import Release
from surface import Surface, incompatible

ADVICE = "See Compatibility in CONTRIBUTING.md."


@dataclass(frozen=True)
class Fault:
    """A replacement for an item of `engine`, and part of the error that it must cause."""

    module: str
    name: str
    source: str
    error: str


FAULTS = {
    "a removed function": Fault("slot", "slot_of", "fn slot_of() {}", "`slot_of` is private"),
    "a changed type": Fault(
        "limits",
        "CHECKPOINT_BLOCK_BYTES",
        "pub const CHECKPOINT_BLOCK_BYTES: u8 = 0;",
        "mismatched types",
    ),
    "a new field": Fault(
        "defrag",
        "DefragCounts",
        "pub struct DefragCounts { pub hits: u64, pub misses: u64, pub key_hits: u64,"
        " pub key_misses: u64, pub moved_bytes: u64, pub planted: u64 }",
        "pattern does not mention field `planted`",
    ),
    "a new variant": Fault(
        "number",
        "Fit",
        "pub enum Fit { Normal, Subnormal, OutOfRange, Planted }",
        "Planted` not covered",
    ),
}

NEW_TYPES = """
pub enum Enum { A }
pub struct Named { pub a: u8 }
pub struct Tuple(pub u8);
pub struct Unit;
#[doc(hidden)] pub enum Hidden { A }
mod private { pub enum Payload { A } pub enum Unreachable { A } }
#[non_exhaustive] pub enum OpenEnum { A(private::Payload) }
#[non_exhaustive] pub struct OpenStruct { pub a: u8 }
pub struct PrivateField { pub a: u8, pub(crate) b: u8 }
pub struct PrivateElement(pub u8, u8);
"""
NEW_EXHAUSTIVE_TYPES = {"Enum", "Named", "Tuple", "Unit", "Hidden", "private::Payload"}

# A library, the list of its last release, and a program that uses it.
LIBRARY = """
pub struct Old { pub old: u8, pub unused_field: u8, pub bytes_field: bytes::Bytes }
impl Old { pub fn unused_method() {} pub fn create() -> Result<Returned, Failure> { loop {} } }
pub enum OldEnum { Old, UnusedVariant, BytesVariant(bytes::Bytes) }
pub trait OldTrait { fn unused_in_trait(); }
pub type OldAlias = bytes::Bytes;
pub struct Returned;
impl From<bytes::Bytes> for Returned { fn from(_: bytes::Bytes) -> Self { Self } }
pub enum Failure { NeverNamed { cause: u8 } }
pub struct UnusedType;
impl UnusedType { pub fn create() {} }
pub fn unused_function() { unused_function() }
pub fn bytes_nested() -> Option<Vec<bytes::Bytes>> { None }
pub fn bytes_bound<T: bytes::Buf>(_: T) {}
pub fn bytes_by_alias(_: OldAlias) {}
pub use bytes::BytesMut;
"""
LIBRARY_RELEASED = ["lib::Old old", "lib::OldEnum Old", "lib::OldTrait", "lib::OldAlias"]
PROGRAM = """
create bytes_field BytesVariant bytes_nested bytes_bound bytes_by_alias BytesMut
'"' "unused_function" r#"" UnusedType"# pub use lib::UnusedType; // unused_field
"""
UNUSED = """Old::unused_field Old::unused_method() OldEnum::UnusedVariant
OldTrait::unused_in_trait() UnusedType UnusedType::create() unused_function"""
EXPOSING = """Old::bytes_field OldEnum::BytesVariant::0 bytes_nested bytes_bound bytes_by_alias
BytesMut"""
# A released dependency, its present version, and whether that must be refused.
UPGRADES = [
    ("bytes 1.9.0", "bytes 1.10.1", False),
    ("bytes 1.9.0", "bytes 2.0.0", True),
    ("rustls 0.23.1", "rustls 0.23.2", False),
    ("rustls 0.23.1", "rustls 0.24.0", True),
    ("ureq 3.1.0", "ureq 3.2.0", True),
]


def check_released_exports(compiler: Compiler) -> None:
    if errors := compiler.check(CONSUMER):
        text = "".join(error.text for error in errors)
        raise SystemExit(f"{text}A released export is gone or has changed. {ADVICE}")
    print("all released exports compile")


def check_planted_changes(compiler: Compiler, folder: Path) -> None:
    """Compiles the consumer against a stand-in for `engine`. The checkout is not touched."""
    source, metadata = folder / "stand_in.rs", folder / "libstand_in.rmeta"
    # An item of the stand-in hides the one of that name in a glob import.
    modules = (
        f"pub mod {it.module} {{ pub use engine::{it.module}::*; {it.source} }}"
        for it in FAULTS.values()
    )
    source.write_text("\n".join(["pub use engine::*;", *modules]))
    if errors := compiler.check(source, metadata):
        raise SystemExit("".join(error.text for error in errors))
    texts = [it.text for it in Compiler(compiler.crates | {"engine": metadata}).check(CONSUMER)]
    if others := [text for text in texts if not any(it.name in text for it in FAULTS.values())]:
        raise SystemExit("".join(others) + "unrelated errors with the planted faults")
    for label, fault in FAULTS.items():
        if not any(fault.name in text and fault.error in text for text in texts):
            raise SystemExit("".join(texts) + f"not detected: {label}")
        print(f"detected: {label}")


def rows(file: Path) -> list[str]:
    """The lines of a generated list, without its header."""
    return file.read_text().splitlines()[1:]


def new_exhaustive_types(release: Release) -> list[str]:
    """A released type may have moved, since one of its paths suffices."""
    released = set(rows(EXHAUSTIVE))
    return [paths[-1] for paths in release.exhaustive_types() if released.isdisjoint(paths)]


def check_new_types(release: Release) -> None:
    if types := new_exhaustive_types(release):
        text = "".join(f"error: {it} is a new exhaustive export\n" for it in types)
        raise SystemExit(f"{text}Mark it #[non_exhaustive], or make it private. {ADVICE}")
    print("no new export is exhaustive")


def check_planted_types(folder: Path) -> None:
    source = folder / "planted.rs"
    source.write_text(NEW_TYPES)
    rustdoc(source, folder)
    found = {it.removeprefix("planted::") for it in new_exhaustive_types(Release(folder))}
    if wrong := found ^ NEW_EXHAUSTIVE_TYPES:
        raise SystemExit(f"planted types were misjudged: {', '.join(sorted(wrong))}")
    print("detected: new exhaustive exports")


def check_new_exports(checkout: Checkout, surface: Surface) -> None:
    new = surface.absent_from(rows(NAMES))
    errors = [
        f"error: no other crate uses the new export {it.label()}. Keep it inside its crate.\n"
        for it in surface.unused(new, checkout.sources(), checkout.roots())
    ]
    errors += [
        f"error: the new export {it.label()} exposes a type of {name}. Wrap that type.\n"
        for it in new
        for name in sorted(surface.exposed_by(it))
    ]
    if errors:
        raise SystemExit("".join(errors) + ADVICE)
    print(f"all {len(new)} new exports are used, and expose no dependency")


def check_dependencies(checkout: Checkout, surface: Surface) -> None:
    if names := incompatible(rows(DEPENDENCIES), surface.versions(checkout.versions())):
        text = "".join(f"error: released exports need another version of {it}\n" for it in names)
        raise SystemExit(f"{text}Keep a version that fits {DEPENDENCIES.name}. {ADVICE}")
    print("the dependencies of released exports are compatible")


def check_planted_exports(checkout: Checkout, folder: Path) -> None:
    library, program = folder / "lib.rs", folder / "main.rs"
    folder.mkdir()
    library.write_text(LIBRARY)
    program.write_text(PROGRAM)
    rustdoc(library, folder, extern_flags({"bytes": checkout.compiler().crates["bytes"]}))
    surface = Surface(Release(folder))
    new = surface.absent_from(LIBRARY_RELEASED)
    for rule, found, expected in (
        ("no other crate uses", surface.unused(new, [library, program], {folder: "lib"}), UNUSED),
        ("expose a dependency", list(filter(surface.exposed_by, new)), EXPOSING),
    ):
        if wrong := {it.label().removeprefix("lib::") for it in found} ^ set(expected.split()):
            raise SystemExit(f"planted exports were misjudged: {', '.join(sorted(wrong))}")
        print(f"detected: new exports that {rule}")

    present = surface.versions(checkout.versions())
    upgraded = surface.versions(dict.fromkeys(checkout.versions(), "99.0.0"))
    if incompatible(present, upgraded) != ["bytes"] or any(
        bool(incompatible([old], [now])) != is_refused for old, now, is_refused in UPGRADES
    ):
        raise SystemExit("planted upgrades were misjudged")
    print("detected: incompatible upgrades of dependencies")


def main() -> None:
    checkout = Checkout(ROOT)
    with tempfile.TemporaryDirectory() as workspace, tempfile.TemporaryDirectory() as planted:
        check_released_exports(checkout.compiler())
        checkout.document(Path(workspace))
        surface = Surface(Release(Path(workspace)))
        check_new_types(surface.release)
        check_new_exports(checkout, surface)
        check_dependencies(checkout, surface)
        check_planted_changes(checkout.compiler(), Path(planted))
        check_planted_types(Path(planted))
        check_planted_exports(checkout, Path(planted, "exports"))


if __name__ == "__main__":
    main()
