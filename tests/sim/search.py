#!/usr/bin/env python3
"""Continues the count of swarm seeds that have passed in a row, which `search.json` records.

A count belongs to one state of the server's sources, and a change of those begins a new one. The
search goes on after a failure. The next run repeats the failed seeds first, so the count includes
them after a mend of their checker.
"""

import argparse
import hashlib
import itertools
import json
import os
import secrets
import subprocess
import sys
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path

RECORD = Path(__file__).resolve().with_name("search.json")
ROOT = RECORD.parents[2]
SERVER_SOURCES = ["engine", "replication", "server", "Cargo.lock"]
# These many seeds are queued, so that all processes stay busy while the oldest seed takes long.
QUEUED_SEEDS = 100
# A seed that takes longer has hung, and counts as failed.
SEED_SECONDS_MAX = 900


@dataclass
class Attempt:
    """`tried` seeds from `first_seed` on have run, and all except the `failed` ones have passed."""

    server: str
    first_seed: int
    tried: int = 0
    failed: list[int] = field(default_factory=list)

    def passed_in_a_row(self) -> int:
        return min(self.failed) - self.first_seed if self.failed else self.tried


def git(*words: str) -> str:
    return subprocess.check_output(["git", *words, *SERVER_SOURCES], cwd=ROOT, text=True)


def server_digest() -> str:
    if git("status", "--porcelain", "--"):
        sys.exit("the server's sources have uncommitted changes")
    files = [line for line in git("ls-tree", "-r", "HEAD").splitlines() if not line.endswith(".md")]
    return hashlib.sha256("\n".join(files).encode()).hexdigest()[:16]


def passes(seed: int) -> bool:
    command = [str(ROOT / "target/search/simulate"), "--swarm", "--seed", str(seed)]
    result = subprocess.run(
        ["timeout", "--verbose", str(SEED_SECONDS_MAX), *command], capture_output=True, check=False
    )
    if result.returncode != 0:
        report = (result.stdout + result.stderr).decode(errors="replace")
        print(f"{report}seed {seed} has ended with {result.returncode}", flush=True)
    return result.returncode == 0


def search(attempts: list[Attempt], processes: int, deadline_s: float) -> None:
    """Counts the seeds in their order, and saves the record after each."""
    attempt = attempts[-1]
    attempt.failed = [seed for seed in attempt.failed if not passes(seed)]
    seeds = itertools.count(attempt.first_seed + attempt.tried)
    with ThreadPoolExecutor(processes) as pool:
        queue = deque(pool.submit(passes, next(seeds)) for _ in range(QUEUED_SEEDS))
        while time.monotonic() < deadline_s:
            if not queue.popleft().result():
                attempt.failed.append(attempt.first_seed + attempt.tried)
            attempt.tried += 1
            RECORD.write_text(json.dumps([asdict(it) for it in attempts], indent=2) + "\n")
            queue.append(pool.submit(passes, next(seeds)))
        pool.shutdown(cancel_futures=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="the search ends after this time")
    parser.add_argument("--processes", type=int, default=len(os.sched_getaffinity(0)))
    options = parser.parse_args()
    server = server_digest()
    build = ["cargo", "build", "--profile", "search", "-p", "simulator", "--target-dir", "target"]
    subprocess.run(build, cwd=ROOT, check=True)
    attempts = [Attempt(**it) for it in json.loads(RECORD.read_text())]
    if not attempts or attempts[-1].server != server:
        attempts.append(Attempt(server, first_seed=secrets.randbits(50)))
    search(attempts, options.processes, time.monotonic() + 60 * options.minutes)
    attempt = attempts[-1]
    print(f"{attempt.passed_in_a_row()} seeds have passed in a row on the server {server}")
    print(f"{len(attempt.failed)} of {attempt.tried} seeds have failed")
    sys.exit(bool(attempt.failed))


if __name__ == "__main__":
    main()
