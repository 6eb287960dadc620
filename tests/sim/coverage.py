#!/usr/bin/env python3
"""Measures which lines of the core, the replication and the archive the swarm runs.

It needs llvm-profdata and llvm-cov of the compiler's LLVM: `rustup component add llvm-tools`, or
their folder in LLVM_TOOLS.
"""

import argparse
import json
import os
import secrets
import shutil
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SCRIPT = Path(__file__).resolve()
ROOT = SCRIPT.parents[2]
TARGET = ROOT / "target/coverage"
SIMULATE = TARGET / "debug/simulate"
SOURCES = ["server/core/src", "replication/src", "server/archive/src"]
# The crates that instantiate generic code of those must count too.
COUNTING_PACKAGES = {"quoring-core", "replication", "archive", "quoring-storage", "quoring"}
COUNTING_PACKAGES |= {"simulator"}
# The code of tools and of administrative commands, which process tests cover.
EXCLUDED = [
    "server/core/src/admin/",
    "server/core/src/metrics/",
    "server/core/src/clients/migrations.rs",
    "server/core/src/core/loading.rs",
    "server/core/src/dispatch/migration.rs",
    "server/core/src/dispatch/sync.rs",
    "server/core/src/replica/catchup/restore.rs",
    "server/archive/src/inspection",
    "server/archive/src/selection",
]
PERCENT_MIN = 90


def llvm(program: str, *args: str | Path) -> str:
    default = Path(subprocess.getoutput("rustc --print target-libdir")).with_name("bin")
    folder = Path(os.environ.get("LLVM_TOOLS", default))
    return subprocess.check_output([folder / program, *args], text=True)


def run_seed(seed: int) -> bool:
    command = [SIMULATE, "--swarm", "--seed", str(seed)]
    environment = {**os.environ, "LLVM_PROFILE_FILE": f"{TARGET}/profiles/%4m.profraw"}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        violation = result.stdout.partition("VIOLATION: ")[2] or result.stderr
        print(f"seed {seed} has ended with {result.returncode}: {violation}", flush=True)
    return result.returncode == 0


def report() -> float:
    """Writes the annotated sources, prints the share of each module, and returns that of all."""
    profile = TARGET / "swarm.profdata"
    llvm("llvm-profdata", "merge", "-o", profile, *TARGET.glob("profiles/*.profraw"))
    flags = [str(SIMULATE), f"-instr-profile={profile}", *(str(ROOT / it) for it in SOURCES)]
    llvm("llvm-cov", "show", "-show-instantiations=false", f"-output-dir={TARGET}/lines", *flags)
    lines, covered = Counter[str](), Counter[str]()
    for file in json.loads(llvm("llvm-cov", "export", "-summary-only", *flags))["data"][0]["files"]:
        path = os.path.relpath(file["filename"], ROOT)
        crate, rest = path.split("/src/")
        module = f"{crate}/{rest.split('/')[0] if '/' in rest else '*.rs'}"
        for name in ["excluded"] if path.startswith(tuple(EXCLUDED)) else [module, "total"]:
            lines[name] += file["summary"]["lines"]["count"]
            covered[name] += file["summary"]["lines"]["covered"]
    for name in sorted(lines):
        print(f"{name:32} {100 * covered[name] / lines[name]:5.1f} % of {lines[name]:5} lines")
    print(f"{TARGET}/lines has the count of each line")
    return 100 * covered["total"] / lines["total"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=500)
    parser.add_argument("--seed", type=int, default=secrets.randbits(50), help="the first one")
    options = parser.parse_args()
    build = ["cargo", "build", "--workspace", "--bin", "simulate", "--target-dir", str(TARGET)]
    environment = {**os.environ, "RUSTC_WRAPPER": str(SCRIPT), "QUORING_WRAPS_COMPILER": "1"}
    subprocess.run(build, cwd=ROOT, env=environment, check=True)
    # The counts of an earlier build would credit lines that this swarm no longer runs.
    shutil.rmtree(TARGET / "profiles", ignore_errors=True)
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        results = list(pool.map(run_seed, range(options.seed, options.seed + options.seeds)))
    sys.exit(report() < PERCENT_MIN or not all(results))


if __name__ == "__main__":
    if "QUORING_WRAPS_COMPILER" in os.environ:
        counts = os.environ.get("CARGO_PKG_NAME") in COUNTING_PACKAGES
        os.execvp(sys.argv[1], sys.argv[1:] + ["-Cinstrument-coverage"] * counts)
    main()
