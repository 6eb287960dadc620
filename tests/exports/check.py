"""Checks that released exports are unchanged and new types are open. Planted faults must fail."""

import tempfile
from dataclasses import dataclass
from pathlib import Path

from compiler import CONSUMER, EXHAUSTIVE, ROOT, Checkout, Compiler, rustdoc
from rustdoc import Release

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
# Exhaustive types of dependencies that 0.4.0 re-exported, and that we now define ourselves.
# The generated list has only a release's own definitions.
RELEASED_AS_REEXPORTS = {"allocator::MiMalloc"}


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


def new_exhaustive_types(folder: Path) -> list[str]:
    """A released type may have moved, since one of its paths suffices."""
    released = set(EXHAUSTIVE.read_text().splitlines()) | RELEASED_AS_REEXPORTS
    return [paths[-1] for paths in Release(folder).exhaustive_types() if released.isdisjoint(paths)]


def check_new_types(checkout: Checkout, folder: Path) -> None:
    checkout.document(folder)
    if types := new_exhaustive_types(folder):
        text = "".join(f"error: {it} is a new exhaustive export\n" for it in types)
        raise SystemExit(f"{text}Mark it #[non_exhaustive], or make it private. {ADVICE}")
    print("no new export is exhaustive")


def check_planted_types(folder: Path) -> None:
    source = folder / "planted.rs"
    source.write_text(NEW_TYPES)
    rustdoc(source, folder)
    found = {it.removeprefix("planted::") for it in new_exhaustive_types(folder)}
    if wrong := found ^ NEW_EXHAUSTIVE_TYPES:
        raise SystemExit(f"planted types were misjudged: {', '.join(sorted(wrong))}")
    print("detected: new exhaustive exports")


def main() -> None:
    checkout = Checkout(ROOT)
    with tempfile.TemporaryDirectory() as workspace, tempfile.TemporaryDirectory() as planted:
        check_released_exports(checkout.compiler())
        check_new_types(checkout, Path(workspace))
        check_planted_changes(checkout.compiler(), Path(planted))
        check_planted_types(Path(planted))


if __name__ == "__main__":
    main()
