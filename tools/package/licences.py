#!/usr/bin/env python3
"""Prints the licences and notices of all crates in the programs, and of the code that they bundle.

A text that several crates share appears once. It fails if a crate's licence has no text.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
NOTICE = re.compile(r"(\w+[-_])?(licen[cs]e|copying|copyright|notice)(?!.*\.(rs|py|h|c)$)", re.I)


def cargo(arguments: str) -> str:
    command = ["cargo", *arguments.split(), "--locked", "--quiet"]
    return subprocess.check_output(command, cwd=REPOSITORY, text=True)


def notices(directory: Path) -> set[str]:
    files = (it for it in directory.rglob("*") if NOTICE.match(it.name) and it.is_file())
    return {file.read_text(errors="replace").strip() for file in files}


def main() -> None:
    # Build dependencies count, because Luau's sources are one.
    tree = cargo("tree -p quoring -p tools -p quoring-bench --edges normal,build --prefix none")
    used = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo("metadata --format-version 1 --filter-platform host-tuple"))
    users: defaultdict[str, list[str]] = defaultdict(list)
    for package in metadata["packages"]:
        name = f"{package['name']} v{package['version']}"
        if name not in used or package["source"] is None:
            continue
        licence = package["license"] or "see its text"
        texts = notices(Path(package["manifest_path"]).parent)
        if not texts and "Apache-2.0" in re.split(" OR |/", licence):
            texts = {(REPOSITORY / "LICENSE").read_text().strip()}
        if not texts and licence == "MIT":
            authors = ", ".join(package["authors"]) or "its authors"
            texts = {f"By {authors}. The crate has no notice. This file has MIT's text."}
        if not texts:
            sys.exit(f"{name} has no text of its licence, {licence}")
        for text in sorted(texts):
            users[text].append(f"{name} ({licence})")
    print("Quoring is built with Rust's standard library (MIT OR Apache-2.0), and with:")
    for text, names in users.items():
        print("", "=" * 80, *names, "-" * 80, text, sep="\n")


if __name__ == "__main__":
    main()
