#!/usr/bin/env python3
"""Continues the count of swarm seeds that have passed in a row, which `search.json` records.

A count belongs to one state of the server's sources, and a change of those begins a new one. A seed
that has failed is the first of the next run, so the count goes on after a mend of its checker.
"""

import argparse
import hashlib
import json
import os
import re
import secrets
import subprocess
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

RECORD = Path(__file__).resolve().with_name("search.json")
ROOT = RECORD.parents[2]
SERVER_SOURCES = ["engine", "replication", "server", "Cargo.lock"]
BATCH_SEEDS = 20


@dataclass
class Attempt:
    """The seeds from `first_seed` on have passed, and the next one has failed if `has_failed`."""

    server: str
    first_seed: int
    passed: int = 0
    has_failed: bool = False


def git(*words: str) -> str:
    return subprocess.check_output(["git", *words, *SERVER_SOURCES], cwd=ROOT, text=True)


def server_digest() -> str:
    if git("status", "--porcelain", "--"):
        sys.exit("the server's sources have uncommitted changes")
    files = [line for line in git("ls-tree", "-r", "HEAD").splitlines() if not line.endswith(".md")]
    return hashlib.sha256("\n".join(files).encode()).hexdigest()[:16]


def run_batch(first_seed: int) -> tuple[int, str | None]:
    """Returns how many seeds have passed, and the report of the next one if that has failed."""
    command = [ROOT / "target/search/simulate", "--swarm", "--seeds", str(BATCH_SEEDS), "--seed"]
    result = subprocess.run([*command, str(first_seed)], capture_output=True, check=False)
    if result.returncode == 0:
        return BATCH_SEEDS, None
    report = (result.stdout + result.stderr).decode(errors="replace")
    failed = re.search(r"^repeat: .* --seed (\d+)", report, re.MULTILINE)
    if not failed:
        sys.exit(f"{report}the batch from seed {first_seed} has ended with {result.returncode}")
    return int(failed[1]) - first_seed, report


def search(attempts: list[Attempt], processes: int, deadline_s: float) -> None:
    """Counts the batches in the order of their seeds, and saves the record after each."""
    attempt = attempts[-1]
    next_seed = attempt.first_seed + attempt.passed
    with ThreadPoolExecutor(processes) as pool:
        batches = deque([pool.submit(run_batch, next_seed)])
        while batches:
            # Further batches keep all processes busy while the oldest one has a long seed.
            while len(batches) < 2 * processes and time.monotonic() < deadline_s:
                next_seed += BATCH_SEEDS
                batches.append(pool.submit(run_batch, next_seed))
            passed, report = batches.popleft().result()
            attempt.passed += passed
            attempt.has_failed = report is not None
            RECORD.write_text(json.dumps([asdict(it) for it in attempts], indent=2) + "\n")
            if report:
                print(report, flush=True)
                pool.shutdown(cancel_futures=True)
                return


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="no batch starts after this time")
    parser.add_argument("--processes", type=int, default=len(os.sched_getaffinity(0)))
    options = parser.parse_args()
    server = server_digest()
    build = ["cargo", "build", "--profile", "search", "-p", "simulator", "--target-dir", "target"]
    subprocess.run(build, cwd=ROOT, check=True)
    attempts = [Attempt(**it) for it in json.loads(RECORD.read_text())]
    if not attempts or attempts[-1].server != server:
        attempts.append(Attempt(server, first_seed=secrets.randbits(50)))
    search(attempts, options.processes, time.monotonic() + 60 * options.minutes)
    print(f"{attempts[-1].passed} seeds have passed in a row on the server {server}")
    sys.exit(attempts[-1].has_failed)


if __name__ == "__main__":
    main()
