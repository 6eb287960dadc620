"""Type-checks a file against the checkout's crates, as `cargo check` would.

The file is no member of the workspace, so `cargo test` and clippy never see it. Rustc reads the
metadata that clippy has left, which a `cargo check` would compute again.
"""

import json
import os
import subprocess
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
CONSUMER = HERE / "consumer.rs"

# The command of `.ci/run`. With other lint flags, clippy would check the workspace again.
CLIPPY = "cargo clippy --workspace --all-targets --message-format=json -- -D warnings"


@dataclass(frozen=True)
class Error:
    lines: tuple[int, ...]
    text: str


@dataclass
class Compiler:
    """The metadata file of each crate, by the crate's name."""

    crates: dict[str, Path] = field(default_factory=dict)

    @staticmethod
    def of_checkout() -> "Compiler":
        """Runs clippy, or EXPORTS_CARGO if that is set, to learn where the metadata is."""
        command = os.environ.get("EXPORTS_CARGO", CLIPPY)
        done = subprocess.run(command.split(), cwd=HERE.parent.parent, stdout=subprocess.PIPE)
        messages = [json.loads(line) for line in done.stdout.splitlines()]
        if done.returncode != 0:
            said = [it["message"]["rendered"] for it in messages if "message" in it]
            raise SystemExit(f"{''.join(said)}failed: {command}")
        # A dependency of a build script also has an `.rlib`. Of two versions the later one counts.
        libraries = [
            it
            for it in messages
            if it["reason"] == "compiler-artifact"
            and "lib" in it["target"]["kind"]
            and not it["profile"]["test"]
            and all(file.endswith(".rmeta") for file in it["filenames"])
        ]
        libraries.sort(key=lambda it: it["package_id"])
        return Compiler({it["target"]["name"]: Path(it["filenames"][0]) for it in libraries})

    def check(self, source: Path, output: Path | None = None) -> list[Error]:
        """Returns the errors in `source`. Without any, its metadata is written to `output`."""
        command = ["rustc", str(source), "--edition=2024", "--crate-type=lib", "--emit=metadata"]
        command += ["--error-format=json", "--cap-lints=allow"]
        command += [f"-Ldependency={it}" for it in {file.parent for file in self.crates.values()}]
        command += [f"--extern={name}={file}" for name, file in self.crates.items()]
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
