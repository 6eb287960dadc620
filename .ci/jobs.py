"""The jobs of `.ci/run`: those of the gate, those of the soak, and their builds and installs."""

import os
import re
from pathlib import Path

from scheduler import Job, Lane

PROCESSORS = len(os.sched_getaffinity(0))
# Most jobs wait for the builds.
BUILD = Lane("build", 2)
INSTALL = Lane("install", 1)
# Tests of real processes wait most of the time.
SUITE = Lane("suite", 1)
SCENARIO = Lane("scenario", 1)
# These depend on time, so they wait until the tests leave them a processor.
TIMED = Lane("timed", 1)
# These take the processor time that the others leave. The simulators count seeds, so a busy
# machine does not make them look at less.
COMPUTE = Lane("compute", PROCESSORS, nice=19)

LOGS = Path("target/ci")
SERVER, TEST_SERVER = "target/release/quoring", "target/debug/quoring"
CTL, SIMULATE = "target/debug/quoring-ctl", "target/debug/simulate"
BENCH = "target/debug/quoring-bench"
# A folder with the release server and the tools. The release build has only the server.
BIN = LOGS / "bin"
# The features that were active in each seed of the soak's swarm.
SWARM_RECORD = LOGS / "swarm.txt"

RELEASE, DEBUG = "build of the release server", "build of the tests"
PACKAGES, SOAK_PACKAGES = "install packages", "install packages for the soak"
FOR_GATE = (DEBUG, PACKAGES)
FOR_SOAK = (RELEASE, DEBUG, PACKAGES, SOAK_PACKAGES)
CRASH_TESTS = "process tests of crashes, encrypted, without io_uring"
RELEASE_TESTS = "tests of the release server"

# Each job of the soak gets a seed of its own.
FRESH_SEED = "--seed $QUORING_SEED"
# From this seed on, simulated disks have journals.
FIXED_SEED = f"--seed {1 << 20}"

# Flags, and the number of seeds in the gate and in the soak.
SIMULATIONS = {
    "a node": ("", 200, 2000),
    "three nodes": ("--nodes 3", 7, 80),
    "five nodes": ("--nodes 5", 3, 25),
    "spread leaders": ("--nodes 5 --spreads", 2, 30),
    "a standby": ("--nodes 3 --standby", 1, 12),
    "a standby with spread leaders": ("--nodes 4 --standby --spreads", 1, 5),
    "splits": ("--nodes 3 --splits", 2, 20),
    "splits with spread leaders": ("--nodes 4 --splits --spreads", 1, 5),
    "splits with a standby": ("--nodes 3 --splits --standby", 1, 4),
    "tiering": ("--tiers", 20, 150),
    "tiering in a cluster": ("--nodes 3 --tiers", 2, 8),
    "tiering with splits": ("--nodes 4 --tiers --splits --spreads", 1, 3),
    "tiering with a standby": ("--nodes 3 --tiers --standby", 1, 2),
    "healing": ("--nodes 3 --loses-node", 1, 6),
    "healing with spread leaders": ("--nodes 4 --loses-node --spreads", 1, 6),
}
SESSIONS = "--swarm --with sessions --without shared-connections"
# These seeds have found bugs. A change of timing may lead them elsewhere.
REGRESSIONS = {
    "a learner whom no node dials": (
        "--seed 12642 --nodes 4 --shards 2 --cores 3 --buggify true --spreads"
    ),
    "a leader whose address a core lacks": "--swarm --seed 82000096 --seeds 1",
    "messages at a demoted primary": "--swarm --seed 92000061 --seeds 1",
    "a paused command at a new leader": "--seed 3 --nodes 3",
    "a reader ahead of its follower": "--seed 1798712453906416312 --nodes 3",
    "a READONLY read that evicted": f"{SESSIONS} --seed 14000284 --seeds 2",
    "a redirect that a follower hid": f"{SESSIONS} --seed 14000192 --seeds 3",
    "a restart of the last voter": "--seed 1798716271169004706 --nodes 3",
    "a client that overtakes its tunnel": "--swarm --seed 380642677757872 --seeds 1",
    "a script that its leader never got": "--seed 1798711446033525250 --nodes 3",
}
# Together about half an hour of two processors. Short jobs let a time budget end soon.
SWARM_JOBS, SWARM_SEEDS = 20, 30
PLANTED_TABLES = {
    "a node": ("tests/sim/src/sim/planted.rs", ""),
    "a cluster": ("tests/sim/src/cluster_sim/planted.rs", "--nodes 3"),
}
PLANTED_SEARCH_S = 1200
# Flags, the commands in the gate, and the seconds in the soak.
DIFFERENTIALS = {
    "of replies": ("", 30_000, 25),
    "of notifications": ("--events", 6_000, 5),
    "through kill -9": ("--restart", 6_000, 15),
}
SHORT_FUZZERS = """acl aof archive certificates encryption functions http identity links replies
    restore bloom json-text json-path json-edit json-rdb rdb-file search streams script
    script-codecs tokens sketches series arrays vector-sets values proxy"""
FUZZER_SECONDS = {"resp": 10, "recovery": 10, **dict.fromkeys(SHORT_FUZZERS.split(), 3)}
# The scripts that install what they need.
SCRIPTS = {
    "reader of the formats": "tests/formats/run",
    "client libraries": "tests/clients/run",
    "libraries through failovers": "tests/clients/mix",
    "clients of Valkey": "tests/clients/stores/run",
    "Helm chart": "tests/helm/run",
    "outside services": "tests/keys/run",
    "Azurite": "tests/azurite/run",
    "console": "tests/console/run",
    "life of a tiered database": "tests/lifecycle/run",
    "minimum Rust version": ".ci/minimum-rust",
}
ENCRYPTED_EPOLL = "QUORING_IO=epoll QUORING_TEST_ENCRYPTION=1"

# These run whenever a selected job needs them.
SETUP = [
    Job(RELEASE, BUILD, "cargo build --release"),
    Job(DEBUG, BUILD, "cargo build --workspace --bins --tests"),
    Job(PACKAGES, INSTALL, ".ci/packages"),
    Job(SOAK_PACKAGES, INSTALL, ".ci/packages soak"),
    *(Job(f"install for {name}", INSTALL, f"{path} --install") for name, path in SCRIPTS.items()),
]


def scripted(name: str, programs: str, timeout_s: int, suffix: str = "") -> Job:
    builds = [RELEASE] * (SERVER in programs) + [DEBUG] * ("target/debug" in programs)
    packages = [PACKAGES] if TEST_SERVER in programs else [PACKAGES, SOAK_PACKAGES]
    command = f"timeout {timeout_s} {SCRIPTS[name]} {programs}"
    # Beside a compiler, applications start too slowly for the scenarios' time limits.
    needs = [f"install for {name}", *builds, *packages]
    return Job(name + suffix, SCENARIO, command, needs, after=[DEBUG, RELEASE])


def simulation(name: str, flags: str) -> Job:
    return Job(name, COMPUTE, f"{SIMULATE} {flags}", [DEBUG])


def timed(name: str, command: str) -> Job:
    return Job(name, TIMED, f"QUORING_BIN={SERVER} {command}", FOR_SOAK, after=[RELEASE_TESTS])


def planted_faults(simulator: str, table: str, flags: str) -> list[Job]:
    """A job for each row of a simulator's table, which is a fault and the seed to try first."""
    faults = re.findall(r"^    ([A-Z]\w+) \d+ ", Path(table).read_text(), re.MULTILINE)
    assert faults, f"{table} has no rows"
    search = f"{flags} --seconds {PLANTED_SEARCH_S} --find"
    return [simulation(f"planted in {simulator}: {it}", f"{search} {it}") for it in faults]


GATE = [
    Job("dependencies", INSTALL, ".ci/deny"),
    Job("ruff and mypy", INSTALL, ".ci/python"),
    Job("features", INSTALL, "tools/features/check"),
    Job("scheduler", INSTALL, "python3 -B -m unittest discover -q -s .ci -p '*_test.py'"),
    Job("tests that need root or a program", SUITE, ".ci/ignored.py short", FOR_GATE),
    Job(
        CRASH_TESTS,
        SUITE,
        f"{ENCRYPTED_EPOLL} cargo test -q --workspace --test server -- --include-ignored crash::",
        FOR_GATE,
    ),
    # README's command. It is the suite's last job, so that none waits for clippy's lock.
    Job("tests", SUITE, "cargo test --workspace", FOR_GATE),
    Job("fmt", COMPUTE, "cargo fmt --all --check"),
    Job("alert rules", COMPUTE, "promtool test rules tools/monitoring/alerts_test.yml", [PACKAGES]),
    Job("tidy", COMPUTE, "target/debug/checks", [DEBUG], after=[CRASH_TESTS]),
    # Clippy locks the build directory for minutes, so `cargo test` must get it first.
    Job(
        "clippy",
        COMPUTE,
        "cargo clippy --workspace --all-targets -- -D warnings",
        after=[*FOR_GATE, "tidy"],
    ),
    *(
        simulation(f"simulation of {name}", f"{FIXED_SEED} --seeds {count} {flags}")
        for name, (flags, count, _) in SIMULATIONS.items()
    ),
    *(simulation(f"simulation of {name}", flags) for name, flags in REGRESSIONS.items()),
    simulation("swarm of fixed seeds", "--swarm --seed 1 --seeds 8"),
    simulation("swarm with all features", "--swarm --seed 5 --seeds 3 --with all"),
    scripted("reader of the formats", TEST_SERVER, 300),
    Job("tutorial", SCENARIO, "timeout 300 tests/tutorial/run $PWD/target/debug", FOR_GATE),
    *(
        Job(
            f"differential {name}",
            TIMED,
            f"timeout 300 target/debug/differential --seed 1 --commands {count} {flags}",
            FOR_GATE,
            after=["tests"],
        )
        for name, (flags, count, _) in DIFFERENTIALS.items()
    ),
]

SWARM = [
    simulation(
        f"swarm {number:02}", f"--swarm {FRESH_SEED} --seeds {SWARM_SEEDS} --record {SWARM_RECORD}"
    )
    for number in range(1, SWARM_JOBS + 1)
]

SOAK = [
    Job(
        RELEASE_TESTS,
        SUITE,
        f"QUORING_BIN={SERVER} PROPTEST_RNG_SEED=$QUORING_SEED .ci/ignored.py all-short",
        FOR_SOAK,
    ),
    Job(
        "process tests, encrypted, without io_uring",
        SUITE,
        f"QUORING_BIN={SERVER} {ENCRYPTED_EPOLL} cargo test -q --workspace --no-fail-fast"
        " --test server --test cluster --test volumes -- --include-ignored",
        FOR_SOAK,
    ),
    Job("tests that search long", COMPUTE, ".ci/ignored.py long", FOR_GATE),
    *SWARM,
    Job(
        "swarm's pairs of features",
        COMPUTE,
        f"{SIMULATE} --pairs {SWARM_RECORD}",
        [DEBUG],
        after=[job.name for job in SWARM],
    ),
    *(job for name, table in PLANTED_TABLES.items() for job in planted_faults(name, *table)),
    *(
        simulation(f"simulation of {name}, fresh seeds", f"{FRESH_SEED} --seeds {count} {flags}")
        for name, (flags, _, count) in SIMULATIONS.items()
    ),
    scripted("client libraries", SERVER, 1800),
    scripted("libraries through failovers", f"{SERVER} 10 10", 900),
    scripted("libraries through failovers", f"{SERVER} --regions 3", 600, ", in three regions"),
    scripted("clients of Valkey", SERVER, 600),
    *(
        Job(f"platform: {it}", SCENARIO, f"timeout 5400 tests/platforms/run {it} {BIN}", FOR_SOAK)
        for it in ("setup", "balancer", "image", "package", "arm")
    ),
    Job(
        "release files",
        COMPUTE,
        f"DPKG_DEB_COMPRESSOR_LEVEL=0 QUORING_BINARIES={BIN} "
        f"tools/package/release {LOGS}/artifacts",
        [RELEASE, DEBUG],
    ),
    Job("workflows", INSTALL, ".ci/workflows"),
    scripted("Helm chart", f"{SERVER} {CTL}", 900),
    scripted("outside services", f"{SERVER} {CTL}", 600),
    Job(
        "Azurite",
        SUITE,
        f"QUORING_BIN={SERVER} timeout 900 {SCRIPTS['Azurite']}",
        ["install for Azurite", *FOR_SOAK],
    ),
    scripted("console", CTL, 600),
    scripted("life of a tiered database", f"{SERVER} {CTL}", 1800),
    Job(
        "large commands on cold values",
        SCENARIO,
        f"timeout 1200 python3 -B tests/lifecycle/large_commands.py {SERVER} {CTL}",
        FOR_SOAK,
    ),
    Job(
        "replays under a memory limit",
        SCENARIO,
        f"timeout 1200 python3 -B tests/lifecycle/replays.py {SERVER} {CTL}",
        FOR_SOAK,
    ),
    Job(
        "defaults under a memory limit",
        SCENARIO,
        f"timeout 1200 python3 -B tests/lifecycle/memory_limits.py {SERVER} {CTL}",
        FOR_SOAK,
    ),
    timed("cost of commands", f"timeout 2400 python3 -B benches/peers/costs.py {SERVER}"),
    scripted("reader of the formats", SERVER, 300, ", release server"),
    Job(
        "tutorial, release server",
        SCENARIO,
        f"timeout 300 tests/tutorial/run $PWD/{BIN}",
        FOR_SOAK,
    ),
    Job(
        "history of an archive",
        SCENARIO,
        f"timeout 300 python3 -B benches/peers/archive.py history --programs $PWD/{BIN}"
        " --minutes 0.33 --restores 10",
        FOR_SOAK,
    ),
    Job(
        "journey of a whole Redis",
        SCENARIO,
        f"timeout 1200 python3 -B benches/peers/journey.py --programs $PWD/{BIN} --megabytes 70",
        FOR_SOAK,
    ),
    *(
        timed(
            f"differential {name}, fresh seeds",
            f"timeout 300 target/debug/differential {FRESH_SEED} --seconds {seconds} {flags}",
        )
        for name, (flags, _, seconds) in DIFFERENTIALS.items()
    ),
    *(
        timed(f"fuzzer {name}", f"target/debug/fuzz {name} {FRESH_SEED} --seconds {seconds}")
        for name, seconds in FUZZER_SECONDS.items()
    ),
    Job(
        "minimum Rust version",
        COMPUTE,
        SCRIPTS["minimum Rust version"],
        ["install for minimum Rust version"],
        after=[DEBUG, RELEASE_TESTS],
    ),
]
# On a busy machine, periodic work falls into every sample of an empty turn.
SOAK.append(
    Job(
        "instructions per command",
        TIMED,
        f"timeout 600 benches/instructions/count.py {SERVER}",
        [RELEASE, PACKAGES, SOAK_PACKAGES],
        after=[job.name for job in (*SETUP, *GATE, *SOAK) if job.lane != COMPUTE],
    )
)
