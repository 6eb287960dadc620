#!/usr/bin/env python3
"""Counts instructions per command with callgrind, and compares them with counts.txt.

The real binary serves one client. Its clocks move only between commands, its hash seeds are fixed.
Each load is repeated from the same data, and the least count is taken: a busy machine only adds
turns.
"""

import argparse
import mmap
import os
import platform
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

HERE = Path(__file__).resolve().parent
KEPT = HERE / "counts.txt"
# Small rises must not add up from one release to the next.
RELEASED = HERE / "released.txt"
KEPT_MACHINE = "x86_64"
# Room for another C library, and for its choice of memcpy and memcmp by the processor.
TOLERANCE = 0.02
PIPELINE = 16
REPEATS = 6
EMPTY_TURNS = 16
# Unpipelined commands: how many a sample has, and the time between them.
SINGLES = 8
STEP_NS = 1_000_000
ELECTION_STEPS = 200
PATIENCE_S = 120
PAUSE_S = 0.001
DUMP = "DEBUG SLEEP 0.000001"

Counts = dict[tuple[str, str], int]
T = TypeVar("T")


class Load(NamedTuple):
    """Commands that are counted, and commands that restore the data afterwards."""

    counted: Sequence[str]
    undo: Sequence[str] = ()


class Profile(NamedTuple):
    """One dump of callgrind."""

    instructions: int
    text: str


VALUE = "v" * 64
OLD = [f"old:{number:012}" for number in range(600)]
NEW = [f"new:{number:012}" for number in range(64)]
# The hash and the sorted set are too large for their packed forms.
DATA = [
    "MSET " + " ".join(f"{name} {VALUE}" for name in OLD),
    "HSET hash " + " ".join(f"{name} {VALUE}" for name in OLD),
    "ZADD zset " + " ".join(f"{score} {name}" for score, name in enumerate(OLD)),
]
# Multiples of 64 commands, since every 64th is timed. Half of the writes add, and half replace.
LOADS = {
    "SET": Load([f"SET {name} {VALUE}" for name in NEW * 2], ["DEL " + " ".join(NEW)]),
    "GET": Load([f"GET {name}" for name in OLD[:128]]),
    "HSET": Load([f"HSET hash {name} {VALUE}" for name in NEW * 2], ["HDEL hash " + " ".join(NEW)]),
    "LPUSH": Load([f"LPUSH list {VALUE}"] * 128, ["DEL list"]),
    "ZADD": Load(
        [f"ZADD zset {place * 37 % 600} {name}" for place, name in enumerate(NEW * 2)],
        ["ZREM zset " + " ".join(NEW)],
    ),
    "MGET": Load(["MGET " + " ".join(OLD[9 * place :][:10]) for place in range(64)]),
}


def wait_for(what: str, find: Callable[[], T | None]) -> T:
    """Asks until `find` gives something true."""
    deadline = time.monotonic() + PATIENCE_S
    while not (found := find()):
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting for {what}")
        time.sleep(PAUSE_S)
    return found


def encode(command: str) -> bytes:
    words = command.split()
    return (f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words)).encode()


def answers_ping(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), PATIENCE_S) as connection:
            connection.sendall(encode("PING"))
            return connection.recv(64) == b"+PONG\r\n"
    except ConnectionResetError:
        return False


class Clock:
    """The time of servers with several cores or nodes; see preload.c."""

    def __init__(self, stack: ExitStack) -> None:
        self.path = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "clock"
        self.path.write_bytes(bytes(16))
        with self.path.open("r+b") as file:
            self.words = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self.allow_timeouts(True)

    def advance(self, ns: int) -> None:
        self.words[0] += ns

    def allow_timeouts(self, are_allowed: bool) -> None:
        self.words[1] = are_allowed


class Server:
    """A server under callgrind, with its one client."""

    def __init__(self, process: subprocess.Popen[bytes], folder: Path, port: int) -> None:
        self.process = process
        self.folder = folder
        self.core = wait_for("the core", self.find_core)
        wait_for("the end of the start", partial(answers_ping, port))
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        self.replies = self.socket.makefile("rb")
        # Callgrind dumps only the calling thread, so each further core needs a client for that.
        self.other_cores: list[socket.socket] = []

    def find_core(self) -> Path | None:
        if self.process.poll() is not None:
            sys.exit(f"the server has ended:\n{(self.folder / 'log').read_text()}")
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            try:
                if (thread / "comm").read_text() == "core-0\n":
                    return thread
            except OSError:
                continue  # A thread of the start has ended.
        return None

    def await_sleep(self) -> None:
        wait_for("the core to sleep", lambda: ") S " in (self.core / "stat").read_text())

    def await_rest(self) -> None:
        """Waits until no thread has run for a moment, the kernel's I/O workers included."""

        def activity() -> list[str]:
            pattern = r"State:\s+(\w)|ctxt_switches:\s+(\d+)"
            try:
                texts = [(it / "status").read_text() for it in self.core.parent.iterdir()]
            except OSError:
                return ["R"]  # A thread has just ended.
            return [state or switches for state, switches in re.findall(pattern, "".join(texts))]

        def is_resting() -> bool:
            before = activity()
            time.sleep(PAUSE_S)
            return not {"R", "D"} & {*before} and activity() == before

        wait_for("the server to rest", is_resting)

    def leads(self) -> bool:
        self.socket.sendall(encode("INFO replication"))
        return b"role:master" in self.replies.read(int(self.replies.readline()[1:]) + 2)

    def skip_reply(self) -> None:
        line = self.replies.readline()
        if line.startswith(b"*"):
            for _ in range(int(line[1:])):
                self.skip_reply()
        elif line.startswith(b"$") and line != b"$-1\r\n":
            self.replies.read(int(line[1:]) + 2)
        elif not line.startswith((b"+", b":")):
            sys.exit(f"unexpected reply: {line!r}")

    def run(self, commands: Sequence[str]) -> None:
        for first in range(0, len(commands), PIPELINE):
            pipeline = commands[first : first + PIPELINE]
            self.socket.sendall(b"".join(map(encode, pipeline)))
            for _ in pipeline:
                self.skip_reply()
            self.await_sleep()

    def try_to_stop(self) -> bool:
        """A single signal is now and then without effect, so each try sends one."""
        self.process.send_signal(signal.SIGSTOP)
        return ") T " in (self.core / "stat").read_text()

    def run_empty_turns(self) -> None:
        """A stop interrupts the core's wait. It then makes a turn without any input."""
        for _ in range(EMPTY_TURNS):
            wait_for("the server to stop", self.try_to_stop)
            self.process.send_signal(signal.SIGCONT)
            self.await_sleep()

    def dump(self) -> Profile:
        """Gives what the cores have done since the last dump."""
        for path in self.folder.glob("dump.*"):
            path.unlink()
        self.run([DUMP])
        for client in self.other_cores:
            client.sendall(encode(DUMP))
            client.recv(64)
            self.await_rest()
        # Of the threads only cores make turns.
        texts = [path.read_text() for path in self.folder.glob("dump.*")]
        texts = [it for it in texts if "sleep_ns" in it or "end_turn" in it]
        threads = set(re.findall(r"^thread: (\d+)", "\n".join(texts), re.MULTILINE))
        if texts and len(threads) != 1 + len(self.other_cores):
            sys.exit(f"callgrind has dumped {len(threads)} cores, not {1 + len(self.other_cores)}")
        if totals := re.findall(r"^totals: (\d+)", "\n".join(texts), re.MULTILINE):
            return Profile(sum(map(int, totals)), max(texts, key=len))
        sys.exit("callgrind has dumped nothing for Host::sleep_ns; the binary needs its symbols")

    def least(self, work: Callable[[], None], undo: Sequence[str] = ()) -> Profile:
        profiles = []
        for _ in range(REPEATS):
            self.dump()
            work()
            profiles.append(self.dump())
            self.run(undo)
        return min(profiles)

    def cost(self, work: Callable[[], None], times: int, undo: Sequence[str] = ()) -> Profile:
        """The instructions for one of `times` commands, without those of a dump."""
        dump_alone = self.least(lambda: None).instructions
        instructions, text = self.least(work, undo)
        return Profile(round((instructions - dump_alone) / times), text)


def prepare(binary: Path, folder: Path, stepped: Clock | None) -> Path:
    """Builds preload.c for this binary, beside the files that it expects."""
    symbols = subprocess.check_output(["nm", binary], text=True)
    clock = re.search(r"^(\w+) . .*rustix.*CLOCK_GETTIME", symbols, re.MULTILINE)
    if not clock:
        sys.exit(f"{binary} lacks the symbol CLOCK_GETTIME of rustix: see preload.c")
    (folder / "quoring").symlink_to(binary)
    (folder / "seeds").write_bytes(random.Random(1).randbytes(4096))
    library = folder / "preload.so"
    flags = ["-O2", "-shared", "-fPIC", f"-DCLOCK_OFFSET=0x{clock[1]}"]
    if stepped:
        (folder / "clock").symlink_to(stepped.path)
        flags.append("-DSTEPPED")
    subprocess.run(["cc", *flags, "-o", library, HERE / "preload.c"], check=True)
    return library


@contextmanager
def started(binary: Path, flags: Sequence[str], clock: Clock | None = None) -> Iterator[Server]:
    port = free_port()
    # The data is in memory: a slow disk would add turns to every repetition.
    with (
        tempfile.TemporaryDirectory() as name,
        tempfile.TemporaryDirectory(dir="/dev/shm") as data,
    ):
        folder = Path(name)
        library = prepare(binary, folder, clock)
        command = ["valgrind", "--tool=callgrind", "--vgdb=no", "--callgrind-out-file=dump"]
        command += ["--separate-threads=yes", "--dump-before=*::sleep_ns"]
        # Valgrind may keep its lock during io_uring_enter; other threads need their turn.
        command += ["--fair-sched=yes", "./quoring", "--port", str(port), "--dir", data]
        command += ["--log-segment-bytes", str(8 << 20)]
        command += ["--enable-debug-command", "yes", *flags]
        variables = {"PATH": os.environ["PATH"], "LD_PRELOAD": str(library), "QUORING_IO": "uring"}
        with (
            (folder / "log").open("wb") as log,
            subprocess.Popen(command, cwd=folder, env=variables, stderr=log) as process,
        ):
            try:
                yield Server(process, folder, port)
            except OSError as error:
                sys.exit(f"{error}; the server's log:\n{(folder / 'log').read_text()}")
            finally:
                process.kill()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def measure_pipelines(flags: Sequence[str], binary: Path) -> dict[str, Profile]:
    with started(binary, ["--cores", "1", *flags]) as server:
        server.run(DATA)
        found = {"empty-turn": server.cost(server.run_empty_turns, EMPTY_TURNS)}
        for name, load in LOADS.items():
            work = partial(server.run, load.counted)
            found[name] = server.cost(work, len(load.counted), load.undo)
        return found


def measure_crossing(binary: Path) -> dict[str, Profile]:
    """Both cores' turns for one command. Keys a and b have different owners."""
    with ExitStack() as stack:
        clock = Clock(stack)
        flags = ["--cores", "2", "--client-move-threshold", "0"]
        server = stack.enter_context(started(binary, flags, clock))
        # A new client goes to the core with the fewest.
        server.await_rest()
        server.other_cores.append(socket.create_connection(server.socket.getpeername(), PATIENCE_S))
        clock.allow_timeouts(False)

        def run(command: str) -> None:
            for _ in range(SINGLES):
                server.run([command])
                server.await_rest()

        return {
            name: max(server.cost(partial(run, f"{name} {key} {rest}"), SINGLES) for key in "ab")
            for name, rest in (("SET", VALUE), ("GET", ""))
        }


def measure_cluster(binary: Path) -> dict[str, Profile]:
    """All turns for one SET. The leader gets each follower's answer in a turn of its own."""
    with ExitStack() as stack:
        clock = Clock(stack)
        members = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
        flags = ["--cores", "1", "--nodes", members, "--election-timeout-ms", "5000"]
        flags += ["--cluster-token", os.urandom(16).hex(), "--node"]
        # Founders wait for each other.
        with ThreadPoolExecutor(3) as pool:
            starts = [started(binary, [*flags, node], clock) for node in "123"]
            nodes: list[Server] = list(pool.map(stack.enter_context, starts))

        def pass_time(ns: int) -> None:
            for node in nodes:
                node.await_rest()
            clock.advance(ns)

        # A split vote takes another round.
        for _ in range(10):
            for _ in range(ELECTION_STEPS):
                # Timers fire up to 20 ms after a step (see preload.c). If their work spanned the
                # next step, the nodes would take the network or the disk for a slow one.
                time.sleep(0.06)
                pass_time(100 * STEP_NS)
            *followers, leader = sorted(nodes, key=Server.leads)
            if leader.leads():
                break
        else:
            sys.exit("the nodes have elected no leader")
        clock.allow_timeouts(False)

        def run(held: Sequence[Server]) -> None:
            for _ in range(SINGLES):
                for node in held:
                    wait_for("a follower to stop", node.try_to_stop)
                leader.socket.sendall(encode(f"SET a {VALUE}"))
                for node in held:
                    leader.await_rest()
                    node.process.send_signal(signal.SIGCONT)
                    node.await_rest()
                leader.skip_reply()
                pass_time(0)
                pass_time(STEP_NS)

        return {
            "leader": leader.cost(partial(run, followers), SINGLES),
            "follower": followers[0].cost(partial(run, []), SINGLES),
        }


SETUPS: dict[str, Callable[[Path], dict[str, Profile]]] = {
    "sync": partial(measure_pipelines, []),
    "none": partial(measure_pipelines, ["--durability", "none"]),
    "4-shards": partial(measure_pipelines, ["--shards", "4"]),
    "2-cores": measure_crossing,
    "3-nodes": measure_cluster,
}


def measure(binary: Path, setup: str, profiles: Path | None) -> Counts:
    counts = {}
    for name, profile in SETUPS[setup](binary).items():
        counts[setup, name] = profile.instructions
        if profiles:
            profiles.mkdir(parents=True, exist_ok=True)
            # callgrind_annotate takes calls that began before the dump for the caller's own cost.
            (profiles / f"{setup}.{name}").write_text(profile.text.replace("calls=0 ", "calls=1 "))
    return counts


def read_counts(path: Path) -> Counts:
    rows = (line.split() for line in path.read_text().splitlines() if not line.startswith("#"))
    return {(setup, name): int(count) for setup, name, count in rows}


def write_counts(path: Path, counts: Counts) -> None:
    rows = [f"{setup:9} {name:11} {count:6}\n" for (setup, name), count in counts.items()]
    text = "# Instructions per command, written by count.py --write.\n" + "".join(rows)
    path.write_text(text)
    print(text, end="")


def find_risen(counts: Counts, kept: Counts) -> list[tuple[str, str]]:
    return [key for key, count in counts.items() if count > kept[key] * (1 + TOLERANCE)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="quoring, built by cargo build --release")
    parser.add_argument("--counts", type=Path, default=KEPT, help="another file of counts")
    parser.add_argument("--write", action="store_true", help="write that file anew")
    parser.add_argument("--profiles", type=Path, help="a folder for input to callgrind_annotate")
    options = parser.parse_args()
    if options.counts == KEPT and platform.machine() != KEPT_MACHINE:
        print(f"SKIPPED: the kept counts are for {KEPT_MACHINE}; name another file with --counts")
        return
    binary = options.binary.resolve()
    counts: Counts = {}
    for setup in SETUPS:
        counts |= measure(binary, setup, options.profiles)
    if options.write:
        write_counts(options.counts, counts)
        return
    kept = read_counts(options.counts)
    if options.counts == KEPT:
        kept |= {key: min(count, kept[key]) for key, count in read_counts(RELEASED).items()}
    # A busy machine may have disturbed all repetitions. A regression is there again.
    for setup in {setup for setup, _ in find_risen(counts, kept)}:
        again = measure(binary, setup, options.profiles)
        counts |= {key: min(count, counts[key]) for key, count in again.items()}
    for (setup, name), count in counts.items():
        before = kept[setup, name]
        print(f"{setup:9} {name:11} {count:6}   kept {before:6}   {count / before - 1:+6.1%}")
    if risen := ", ".join(f"{name} ({setup})" for setup, name in find_risen(counts, kept)):
        sys.exit(f"error: more instructions for {risen}; if that is meant, raise the kept counts")
    if find_risen(kept, counts):
        print("Some counts have fallen. Keep the gain with --write.")


if __name__ == "__main__":
    main()
