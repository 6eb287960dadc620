"""Selects the jobs of `.ci/run`, runs them, and reports their times and failures."""

import argparse
import math
import os
import re
import shlex
import signal
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from jobs import BENCH, BIN, CTL, GATE, LOGS, SERVER, SETUP, SOAK, SWARM, SWARM_RECORD
from scheduler import Job, Queue, Result, with_prerequisites
from soak import Progress, current_revision, fresh_seed

SKIPPED = re.compile(r"^SKIPPED.*", re.MULTILINE)
IGNORED = re.compile(r"^test result:.* [1-9][0-9]* ignored.*", re.MULTILINE)
TOTALS = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed", re.MULTILINE)
# Jobs of these kinds are many, and share a row in the table of times.
SERIES = re.compile(r"^(planted in [\w ]+|fuzzer|swarm)(?:: \w+| [a-z-]+| \d+)$")
# They would change what the gate checks.
OVERRIDES = ("QUORING_BIN", "QUORING_SEED", "PROPTEST_RNG_SEED")


def prepare() -> None:
    BIN.mkdir(parents=True, exist_ok=True)
    for program in map(Path, (SERVER, CTL, BENCH)):
        (BIN / program.name).unlink(missing_ok=True)
        (BIN / program.name).symlink_to(program.resolve())
    if os.environ.get("CI") == "true":
        os.environ["CARGO_INCREMENTAL"] = "0"  # Nothing is built twice in a fresh clone.
    os.environ["RUST_LIB_BACKTRACE"] = "0"  # As in .cargo/config.toml.
    for name in OVERRIDES:
        os.environ.pop(name, None)


def print_times(results: Sequence[Result], wall_s: float) -> None:
    rows: dict[str, list[Result]] = {}
    for result in results:
        series = SERIES.match(result.job.name)
        rows.setdefault(series[1] if series else result.job.name, []).append(result)
    print("  from   wall    CPU  (seconds)")
    for name, row in rows.items():
        times = (row[0].start_s, sum(it.wall_s for it in row), sum(it.cpu_s for it in row))
        label = f"{name} ({len(row)} jobs)" if len(row) > 1 else row[0].job.name
        print(" ".join(f"{seconds:6.0f}" for seconds in times), "", label)
    print(f"{0:6} {wall_s:6.0f} {sum(result.cpu_s for result in results):6.0f}  all")


def report(results: Sequence[Result], wall_s: float) -> bool:
    """Prints the times, then the failures. Returns whether all passed, and nothing was skipped."""
    print_times(results, wall_s)
    failed = [result for result in results if not result.passed]
    for result in failed:
        print(f"== failed: {result.job.name}\n{result.excerpt()}")
    skips = [(it.job.name, line) for it in results for line in skipped_lines(it)]
    for name, line in skips:
        print(f"== skipped in {name}: {line}")
    for job in (result.job for result in failed):
        seed = "" if job.seed is None else f"QUORING_SEED={job.seed} "
        print(f"failed: {job.name}\n  repeat: {seed}.ci/run {shlex.quote(job.name)}")
    output = "".join(it.output for it in results if it.job.name.startswith("tests"))
    if totals := TOTALS.findall(output):
        passed_count, failed_count = (sum(map(int, column)) for column in zip(*totals, strict=True))
        print(f"{passed_count} passed, {failed_count} failed")
    return not failed and not skips


def skipped_lines(result: Result) -> list[str]:
    """The tests that README's command ignores all belong to the jobs of `ignored.py`."""
    patterns = [SKIPPED] if result.job.name == "tests" else [SKIPPED, IGNORED]
    return [line for pattern in patterns for line in pattern.findall(result.output)]


def run_once(jobs: Sequence[Job]) -> bool:
    queue = Queue(with_prerequisites(jobs, [*SETUP, *GATE]), LOGS)
    return report(queue.run(), queue.elapsed_s())


def run_soak(minutes: float | None) -> bool:
    """Runs the jobs that are due. Further swarms then fill what is left of the budget."""
    deadline_s = math.inf if minutes is None else time.monotonic() + 60 * minutes
    progress = Progress(LOGS / "soak.json", current_revision())
    if not progress.due(SOAK):
        progress.forget(SOAK)
    if not any(map(progress.has_passed, SWARM)):
        SWARM_RECORD.unlink(missing_ok=True)

    def record(result: Result) -> None:
        progress.record(replace(result, passed=result.passed and not skipped_lines(result)))

    jobs = progress.due(SOAK)
    while True:
        queue = Queue(with_prerequisites(jobs, SETUP), LOGS, deadline_s, record)
        has_passed = report(queue.run(), queue.elapsed_s())
        if not has_passed or minutes is None or time.monotonic() >= deadline_s:
            break
        jobs = [replace(job, seed=fresh_seed()) for job in SOAK if job.name.startswith("swarm")]
    due_count = len(progress.due(SOAK))
    print(f"soak: {len(SOAK) - due_count} of {len(SOAK)} jobs have passed at this revision")
    if due_count:
        print("`.ci/run soak` resumes with the others")
    return has_passed


def select(names: Sequence[str], seed: int | None) -> list[Job]:
    """The jobs whose names begin with one of these."""
    soak = [replace(job, seed=fresh_seed() if seed is None else seed) for job in SOAK]
    jobs = [*SETUP, *GATE, *soak]
    for name in names:
        if name != "all" and not any(job.name.startswith(name) for job in jobs):
            listed = (job.name for job in jobs if not SERIES.match(job.name))
            sys.exit(f"no job begins with {name!r}: fuzzer; planted; " + "; ".join(listed))
    return [job for job in jobs if "all" in names or job.name.startswith(tuple(names))]


def main() -> bool:
    parser = argparse.ArgumentParser(prog=".ci/run", description="Without a name: the gate.")
    parser.add_argument("names", nargs="*", help="soak, all, quick, or beginnings of job names")
    parser.add_argument("--minutes", type=float, help="the soak starts no job after this time")
    options = parser.parse_args()
    is_soak = options.names == ["soak"]
    if options.minutes is not None and not is_soak:
        parser.error("--minutes needs `soak`, and no other name")
    seed = int(os.environ["QUORING_SEED"]) if "QUORING_SEED" in os.environ else None
    prepare()
    if is_soak:
        return run_soak(options.minutes)
    return run_once(select(options.names, seed) if options.names else GATE)


if __name__ == "__main__":
    # Ctrl-C reaches the jobs too. Ending at once keeps them from being recorded as failed.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.exit(0 if main() else 1)
