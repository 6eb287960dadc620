"""Runs generated workloads, and then replays each under a real memory limit.

The limit is 1.15 times the peak of the server that ran the workload. A restart after a crash, a
restore from the archive and a standby must each fit, and must end with the same data. A standby
downloads an object while its own archive uploads one, so it also gets twice the largest object.

    replays.py QUORING QUORING_CTL      QUORING_SEED chooses the workloads
"""

import os
import random
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from check import CTL, ENV, QUORING, ask, limited_cgroup, main, reserve_port, spawn, until

WORKLOADS = 4
# This workload has a long log, which a restore reads a second time for the newest users.
LONG_LOG_SEED = 936628741148233723
ALLOWANCE = 1.15
PHASE_BYTES = 40 * 10**6
OBJECT_BYTES = 16 << 20
Commands = list[list[bytes]]


def strings(rng: random.Random) -> Iterator[Commands]:
    size, prefix = rng.choice([300, 2_000, 100_000]), rng.choice([b"a", b"b"])
    numbers = range(PHASE_BYTES // size)
    for first in numbers[:: 10**6 // size]:
        batch = numbers[first : first + 10**6 // size]
        yield [[b"SET", b"%s%d" % (prefix, it), rng.randbytes(size)] for it in batch]


def large_strings(rng: random.Random) -> Iterator[Commands]:
    value = rng.choice([rng.randbytes, bytes])(rng.randrange(PHASE_BYTES // 4, PHASE_BYTES))
    for _ in range(rng.randrange(2, 8)):
        yield [[b"SET", b"large%d" % rng.randrange(2), value]]


def copied_collections(rng: random.Random) -> Iterator[Commands]:
    command = rng.choice([b"SADD", b"RPUSH", b"HSET"])
    for _ in range(20):
        yield [[command, command, *(b"%d" % rng.getrandbits(60) for _ in range(1_000))]]
    for _ in range(60):
        yield [[b"COPY", command, b"copy", b"REPLACE"]]


def maintenance(rng: random.Random) -> Iterator[Commands]:
    yield [[rng.choice([b"SAVE", b"SAVE", b"FLUSHALL"])]]


class Server:
    def __init__(self, stack: ExitStack, name: str, flags: str, cgroup: Path | None) -> None:
        self.port = reserve_port(stack)
        argv = [QUORING, *f"--bind 127.0.0.1 --port {self.port} {flags}".split()]
        self.name, self.process = name, spawn(stack, name, within(cgroup, argv), ENV)

    def ask(self, command: str) -> bytes:
        status = self.process.poll()
        assert status is None, f"{self.name} ended with {status}, perhaps at its memory limit"
        return ask(self.port, [command.encode().split()])[0]

    def await_data(self, digest: bytes) -> int:
        """Returns the peak memory."""
        until(f"{self.name} to have all writes", lambda: self.ask("GET last") == b"1")
        peak_bytes = self.peak_bytes()
        assert self.ask("DEBUG DIGEST") == digest, f"{self.name} has other data"
        self.process.kill()
        self.process.wait()
        return peak_bytes

    def peak_bytes(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) << 10


def within(cgroup: Path | None, argv: list[str]) -> list[str]:
    enter = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(cgroup)]
    return [*enter, *argv] if cgroup else argv


def limit(stack: ExitStack, name: str, limit_bytes: int) -> Path:
    cgroup = limited_cgroup(stack, f"quoring-{os.getpid()}-{name}", limit_bytes)
    return cgroup or sys.exit("a cgroup with a memory limit is needed: run this as root")


def run_workload(stack: ExitStack, seed: int) -> None:
    rng, place = random.Random(seed), f"seed{seed}"
    flags = f"--cores {rng.choice([1, 2, 4])} --enable-debug-command yes --archive-every 1s"
    own = f"{flags} --dir {place} --archive {place}-archive"
    server = Server(stack, place, own, None)
    until("the archive", lambda: b"archive_status:ok" in server.ask("INFO archive"))
    kinds = [strings, strings, large_strings, copied_collections, maintenance]
    phases = [strings, *rng.choices(kinds, k=5)]
    object_bytes = OBJECT_BYTES
    for commands in (batch for phase in phases for batch in phase(rng)):
        object_bytes = max(object_bytes, len(commands[0][-1]))
        errors = [it for it in ask(server.port, commands) if it.startswith(b"-")]
        assert not errors, errors[0]
    server.ask("SET last 1")
    mark = [CTL, "archive", "mark", f"{place}-archive", "end", "--at", f"127.0.0.1:{server.port}"]
    subprocess.run(mark, env=ENV, check=True, stdout=subprocess.DEVNULL)
    digest = server.ask("DEBUG DIGEST")
    running = server.await_data(digest)

    cgroup = limit(stack, place, int(ALLOWANCE * running))
    print(f"seed {seed}: {' '.join(it.__name__ for it in phases)}", flush=True)
    restart = Server(stack, f"{place}-restart", own, cgroup).await_data(digest)
    restore = [CTL, "restore", f"{place}-archive", "--to-mark", "end", "--dir", f"{place}-restored"]
    subprocess.run(within(cgroup, restore), env=ENV, check=True, stdout=subprocess.DEVNULL)
    Server(stack, f"{place}-restored", f"{flags} --dir {place}-restored", cgroup).await_data(digest)
    follows = f"{flags} --dir {place}-standby --archive {place}-west --standby-of {place}-archive"
    cgroup = limit(stack, f"{place}-standby", int(ALLOWANCE * running) + 2 * object_bytes)
    follower = Server(stack, f"{place}-standby", follows, cgroup)
    # A standby's shards advance separately, so one key does not show that all have caught up.
    until("the standby to have the same data", lambda: follower.ask("DEBUG DIGEST") == digest)
    standby = follower.await_data(digest)
    shares = f"restart {restart / running:.2f}, standby {standby / running:.2f}"
    print(f"  peak {running // 10**6} MB; {shares}", flush=True)


def run(_: ExitStack) -> None:
    first = int(os.environ.get("QUORING_SEED", "1"))
    for seed in [LONG_LOG_SEED, *range(first, first + WORKLOADS)]:
        with ExitStack() as stack:
            run_workload(stack, seed)


if __name__ == "__main__":
    main(run)
