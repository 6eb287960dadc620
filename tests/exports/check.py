"""Compiles the consumer, and then shows with planted faults that it can fail."""

import tempfile
from pathlib import Path

from compiler import CONSUMER, Compiler

# Each fault is the source of a crate that stands in for `engine`, and the text of its error.
# An item of the stand-in hides the one of that name in a glob import.
FAULTS = {
    "a removed function": ("fn slot_of() {}", "function `slot_of` is private"),
    "a changed type": ("pub fn slot_of(_: &[u8]) -> u64 { 0 }", "mismatched types"),
}


def plant(compiler: Compiler, items: str, folder: Path) -> Compiler:
    """Returns a compiler whose `engine::slot` has these items. The checkout is not touched."""
    source, metadata = folder / "planted.rs", folder / "libplanted.rmeta"
    source.write_text(f"pub use engine::*; pub mod slot {{ pub use engine::slot::*; {items} }}")
    if errors := compiler.check(source, metadata):
        raise SystemExit("".join(error.text for error in errors))
    return Compiler(compiler.crates | {"engine": metadata})


def main() -> None:
    compiler = Compiler.of_checkout()
    if errors := compiler.check(CONSUMER):
        advice = "A released export is gone or has changed. See Compatibility in CONTRIBUTING.md."
        raise SystemExit("".join(error.text for error in errors) + advice)
    print("all released exports compile")
    for fault, (items, expected) in FAULTS.items():
        with tempfile.TemporaryDirectory() as folder:
            errors = plant(compiler, items, Path(folder)).check(CONSUMER)
        if not any(expected in error.text for error in errors):
            raise SystemExit("".join(error.text for error in errors) + f"not detected: {fault}")
        if others := [error.text for error in errors if "slot_of" not in error.text]:
            raise SystemExit("".join(others) + f"unrelated errors with {fault}")
        print(f"detected: {fault}")


if __name__ == "__main__":
    main()
