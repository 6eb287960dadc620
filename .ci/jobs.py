"""The jobs of `.ci/run`. The last lines say how long each took, and how many tests ran."""

import os
import re
import sys
from pathlib import Path

from scheduler import Job, Lane, Queue, Result, select

PROCESSORS = len(os.sched_getaffinity(0))
# Most jobs wait for the builds.
BUILD = Lane("build", 2)
INSTALL = Lane("install", 1)
# Tests of real processes wait most of the time.
SUITE = Lane("suite", 1)
SCENARIO = Lane("scenario", 1)
# These stop after a fixed time, so they wait until the tests leave them a processor.
TIMED = Lane("timed", 1)
# These take the processor time that the others leave. The simulators count seeds, so a busy
# machine does not make them look at less.
COMPUTE = Lane("compute", PROCESSORS, nice=19)

SERVER, CTL = "target/release/quoring", "target/debug/quoring-ctl"
RELEASE, DEBUG, PACKAGES = "build of the release server", "build of the tests", "install packages"
PROGRAMS = (RELEASE, DEBUG, PACKAGES)
LOGS = Path("target/ci")
# A folder with both programs. The release build has only the server.
BIN = LOGS / "bin"

SIMULATIONS = {
    "a node": "--seeds 2000",
    "three nodes": "--seeds 80 --nodes 3",
    "five nodes": "--seeds 25 --nodes 5",
    "spread leaders": "--seed 1 --seeds 30 --nodes 5 --spreads",
    "a standby": "--seed 1 --seeds 12 --nodes 3 --standby",
    "a standby with spread leaders": "--seed 1 --seeds 5 --nodes 4 --standby --spreads",
    "splits": "--seed 1 --seeds 20 --nodes 3 --splits",
    "splits with spread leaders": "--seed 1 --seeds 5 --nodes 4 --splits --spreads",
    "splits with a standby": "--seed 1 --seeds 4 --nodes 3 --splits --standby",
    "tiering": "--seed 1 --seeds 150 --tiers",
    "tiering in a cluster": "--seed 1 --seeds 8 --nodes 3 --tiers",
    "tiering with splits": "--seed 1 --seeds 3 --nodes 4 --tiers --splits --spreads",
    "tiering with a standby": "--seed 1 --seeds 2 --nodes 3 --tiers --standby",
    "healing": "--seed 1 --seeds 6 --nodes 3 --loses-node",
    "healing with spread leaders": "--seed 1 --seeds 6 --nodes 4 --loses-node --spreads",
    # These seeds have found bugs. A change of timing may lead them elsewhere.
    "a learner whom no node dials": (
        "--seed 12642 --nodes 4 --shards 2 --cores 3 --buggify true --spreads"
    ),
    "a paused command at a new leader": "--seed 3 --nodes 3",
    "a reader ahead of its follower": "--seed 1798712453906416312 --nodes 3",
    "a restart of the last voter": "--seed 1798716271169004706 --nodes 3",
    "a script that its leader never got": "--seed 1798711446033525250 --nodes 3",
}
DIFFERENTIALS = {
    "of replies": "--seconds 25",
    "of notifications": "--events --seconds 5",
    "through kill -9": "--restart --seconds 15",
}
SHORT_FUZZERS = """acl aof archive certificates encryption functions http identity links replies
    restore bloom json-text json-path json-edit json-rdb rdb-file search streams script
    script-codecs tokens sketches series"""
FUZZER_SECONDS = {"resp": 10, "recovery": 10, **dict.fromkeys(SHORT_FUZZERS.split(), 3)}


def scripted(name: str, script: str, programs: str, timeout_s: int) -> list[Job]:
    """A check whose script installs what it needs. The installation runs beside the builds."""
    install = Job(f"install for {name}", INSTALL, f"{script} --install")
    needs = [install.name, *(PROGRAMS if CTL in programs else (RELEASE, PACKAGES))]
    # Beside a compiler, applications start too slowly for the scenarios' time limits.
    command = f"timeout {timeout_s} {script} {programs}"
    return [install, Job(name, SCENARIO, command, needs, after=[DEBUG])]


def timed(name: str, command: str) -> Job:
    return Job(name, TIMED, command, PROGRAMS, after=["tests"])


JOBS = [
    Job(RELEASE, BUILD, "cargo build --release"),
    Job(DEBUG, BUILD, "cargo build --workspace --bins --tests"),
    Job(PACKAGES, INSTALL, ".ci/packages"),
    Job("dependencies", INSTALL, ".ci/deny"),
    Job("ruff and mypy", INSTALL, ".ci/python"),
    Job("tests", SUITE, "cargo test --workspace --no-fail-fast -- --include-ignored", PROGRAMS),
    Job("features", INSTALL, "tools/features/check"),
    Job("fmt", COMPUTE, "cargo fmt --all --check"),
    Job("alert rules", COMPUTE, "promtool test rules tools/monitoring/alerts_test.yml", [PACKAGES]),
    Job("tidy", COMPUTE, "target/debug/checks", [DEBUG]),
    # Clippy locks the build directory for minutes, so `cargo test` must get it first.
    Job(
        "clippy",
        COMPUTE,
        "cargo clippy --workspace --all-targets -- -D warnings",
        after=[*PROGRAMS, "tidy"],
    ),
    Job("exports", COMPUTE, "tests/exports/run", ["clippy"]),
    Job(
        "process tests, encrypted, without io_uring",
        SUITE,
        "QUORING_IO=epoll QUORING_TEST_ENCRYPTION=1 cargo test -q --workspace --no-fail-fast"
        " --test server --test cluster --test volumes -- --include-ignored",
        PROGRAMS,
    ),
    *(
        Job(f"simulation of {name}", COMPUTE, f"target/debug/simulate {flags}", [DEBUG])
        for name, flags in SIMULATIONS.items()
    ),
    *scripted("client libraries", "tests/clients/run", SERVER, 1800),
    *scripted("Helm chart", "tests/helm/run", f"{SERVER} {CTL}", 900),
    *scripted("outside services", "tests/keys/run", f"{SERVER} {CTL}", 600),
    *scripted("console", "tests/console/run", CTL, 600),
    *scripted("reader of the formats", "tests/formats/run", SERVER, 300),
    Job("tutorial", SCENARIO, f"timeout 300 tests/tutorial/run {BIN.resolve()}", PROGRAMS),
    Job(
        "history of an archive",
        SCENARIO,
        f"timeout 300 python3 -B benches/peers/archive.py history --programs {BIN.resolve()}"
        " --minutes 0.33 --restores 10",
        PROGRAMS,
    ),
    *(
        timed(f"differential {name}", f"timeout 300 target/debug/differential {flags}")
        for name, flags in DIFFERENTIALS.items()
    ),
    *(
        timed(f"fuzzer {name}", f"target/debug/fuzz {name} --seconds {seconds}")
        for name, seconds in FUZZER_SECONDS.items()
    ),
]
# On a busy machine, periodic work falls into every sample of an empty turn.
JOBS.append(
    Job(
        "instructions per command",
        TIMED,
        f"timeout 600 benches/instructions/count.py {SERVER}",
        [RELEASE, PACKAGES],
        after=[job.name for job in JOBS if job.lane != COMPUTE],
    )
)

SKIPPED = re.compile(r"^(?:SKIPPED|test result:.* [1-9][0-9]* ignored).*", re.MULTILINE)
TOTALS = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed", re.MULTILINE)


def prepare() -> None:
    BIN.mkdir(parents=True, exist_ok=True)
    for program in map(Path, (SERVER, CTL)):
        (BIN / program.name).unlink(missing_ok=True)
        (BIN / program.name).symlink_to(program.resolve())
    if os.environ.get("CI") == "true":
        os.environ["CARGO_INCREMENTAL"] = "0"  # Nothing is built twice in a fresh clone.
    os.environ["QUORING_BIN"] = SERVER
    os.environ["RUST_LIB_BACKTRACE"] = "0"  # As in .cargo/config.toml.


def report(results: list[Result], wall_s: float) -> bool:
    """Prints the times, then the failures. Returns whether all passed, and nothing was skipped."""
    print("  from   wall    CPU  (seconds)")
    for result in results:
        print(f"{result.start_s:6.0f} {result.wall_s:6.0f} {result.cpu_s:6.0f}  {result.job.name}")
    print(f"{0:6} {wall_s:6.0f} {sum(result.cpu_s for result in results):6.0f}  all")
    failed = [result for result in results if not result.passed]
    for result in failed:
        print(f"== failed: {result.job.name}\n{result.excerpt()}")
    skips = [(it.job.name, line) for it in results for line in SKIPPED.findall(it.output)]
    for name, line in skips:
        print(f"== skipped in {name}: {line}")
    for result in failed:
        print(f"failed: {result.job.name}")
    if totals := TOTALS.findall("".join(it.output for it in results if it.job.name == "tests")):
        passed_count, failed_count = (sum(map(int, column)) for column in zip(*totals, strict=True))
        print(f"{passed_count} passed, {failed_count} failed")
    return not failed and not skips


def main(names: list[str]) -> int:
    for name in names:
        if name != "all" and not select(JOBS, [name]):
            sys.exit(f"no job begins with {name!r}: " + "; ".join(job.name for job in JOBS))
    prepare()
    queue = Queue(JOBS if not names or "all" in names else select(JOBS, names), LOGS)
    return 0 if report(queue.run(), queue.elapsed_s()) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
