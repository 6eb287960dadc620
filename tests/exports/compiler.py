"""Type-checks a file against a checkout's crates, and has rustdoc describe those crates.

The file is no member of the workspace, so `cargo test` and clippy never see it. Rustc and rustdoc
read the metadata that clippy has left, which `cargo check` and `cargo doc` would compute again.
"""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from rustdoc import Json

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CONSUMER = HERE / "consumer.rs"
EXHAUSTIVE = HERE / "exhaustive.txt"
NAMES = HERE / "names.txt"
DEPENDENCIES = HERE / "dependencies.txt"

# The command of `.ci/run`. With other lint flags, clippy would check the workspace again.
CLIPPY = "cargo clippy --workspace --all-targets --message-format=json -- -D warnings"
RUSTDOC = "rustdoc -Zunstable-options --output-format=json --document-hidden-items"
COMMON_FLAGS = ["--edition=2024", "--crate-type=lib", "--cap-lints=allow"]


@dataclass(frozen=True)
class Error:
    lines: tuple[int, ...]
    text: str


def extern_flags(crates: Mapping[str, Path]) -> list[str]:
    folders = {file.parent for file in crates.values()}
    flags = [f"-Ldependency={it}" for it in folders]
    return flags + [f"--extern={name}={file}" for name, file in crates.items()]


def rustdoc(source: Path, folder: Path, flags: Iterable[str] = (), **variables: str) -> None:
    """Writes the JSON of one crate into `folder`. That format needs the nightly switch."""
    command = [*RUSTDOC.split(), *COMMON_FLAGS, *flags, "-o", str(folder), str(source)]
    subprocess.run(command, env=os.environ | variables | {"RUSTC_BOOTSTRAP": "1"}, check=True)


class Checkout:
    """A workspace. Runs clippy, or EXPORTS_CARGO if that is set, to learn where its metadata is."""

    def __init__(self, root: Path) -> None:
        self.root = root
        command = os.environ.get("EXPORTS_CARGO", CLIPPY)
        done = subprocess.run(command.split(), cwd=root, stdout=subprocess.PIPE)
        messages = [json.loads(line) for line in done.stdout.splitlines()]
        if done.returncode != 0:
            said = [it["message"]["rendered"] for it in messages if "message" in it]
            raise SystemExit(f"{''.join(said)}failed: {command}")
        # Cargo's messages by package id. A dependency of a build script also has an `.rlib`.
        self.libraries: dict[str, Json] = {
            it["package_id"]: it
            for it in messages
            if it["reason"] == "compiler-artifact"
            and "lib" in it["target"]["kind"]
            and not it["profile"]["test"]
            and all(file.endswith(".rmeta") for file in it["filenames"])
        }

    def metadata_file(self, package: str) -> Path:
        return Path(self.libraries[package]["filenames"][0])

    def versions(self) -> dict[str, str]:
        """The version of each library, by the name of its metadata file."""
        return {self.metadata_file(it).name: re.split("[#@]", it)[-1] for it in self.libraries}

    def roots(self) -> dict[Path, str]:
        """The name of each library, by the folder of its sources."""
        targets = (it["target"] for it in self.libraries.values())
        return {Path(it["src_path"]).parent: it["name"] for it in targets}

    def sources(self) -> list[Path]:
        """The Rust files of all crates. The consumer belongs to none."""
        command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.rs"]
        names = subprocess.check_output(command, cwd=self.root, text=True).splitlines()
        return [it for name in names if (it := self.root / name) != CONSUMER and it.exists()]

    def compiler(self) -> "Compiler":
        # Of two versions the later one counts.
        packages = sorted(self.libraries.items())
        return Compiler({it["target"]["name"]: self.metadata_file(key) for key, it in packages})

    def document(self, folder: Path) -> None:
        """Writes the JSON of every library of the workspace into `folder`."""
        host = subprocess.check_output(["rustc", "--print=host-tuple"], text=True).strip()
        command = ["cargo", "metadata", "--format-version=1", f"--filter-platform={host}"]
        metadata = json.loads(subprocess.check_output(command, cwd=self.root))
        members = set(metadata["workspace_members"]) & set(self.libraries)
        nodes = [it for it in metadata["resolve"]["nodes"] if it["id"] in members]
        with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
            list(pool.map(lambda node: self.document_library(node, folder), nodes))

    def document_library(self, node: Json, folder: Path) -> None:
        library = self.libraries[node["id"]]
        dependencies = {
            it["name"]: self.metadata_file(it["pkg"])
            for it in node["deps"]
            if any(kind["kind"] is None for kind in it["dep_kinds"])
        }
        flags = [f"--crate-name={library['target']['name']}", *extern_flags(dependencies)]
        flags += [f'--cfg=feature="{it}"' for it in library["features"]]
        source = Path(library["target"]["src_path"])
        # The sources read these variables, but no type depends on their values.
        rustdoc(source, folder, flags, CARGO_MANIFEST_DIR="", CARGO_PKG_VERSION="")


@dataclass
class Compiler:
    """The metadata file of each crate, by the crate's name."""

    crates: dict[str, Path]

    def check(self, source: Path, output: Path | None = None) -> list[Error]:
        """Returns the errors in `source`. Without any, its metadata is written to `output`."""
        command = ["rustc", str(source), *COMMON_FLAGS, "--emit=metadata", "--error-format=json"]
        command += extern_flags(self.crates)
        with tempfile.TemporaryDirectory() as folder:
            command += ["-o", str(output or Path(folder, "libunused.rmeta"))]
            done = subprocess.run(command, stderr=subprocess.PIPE, text=True)
        errors = []
        for line in done.stderr.splitlines():
            it = json.loads(line) if line.startswith("{") else {}
            if it.get("level") == "error" and not it["message"].startswith("aborting"):
                lines = tuple(span["line_start"] for span in it["spans"] if span["is_primary"])
                errors.append(Error(lines, it["rendered"]))
        if done.returncode != 0 and not errors:
            raise SystemExit(f"rustc failed:\n{done.stderr}")
        return errors

    def check_text(self, text: str) -> list[Error]:
        with tempfile.TemporaryDirectory() as folder:
            source = Path(folder, "consumer.rs")
            source.write_text(text)
            return self.check(source)
