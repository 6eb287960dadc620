#!/usr/bin/env python3
"""Splits three nodes with an archive and a standby from 2 into 32 shards, under bank transfers.

Usage: split.py BINARIES DIRECTORY MEGABYTES [SERVER FLAGS]

Prints the duration, the longest waits and the growth of memory. Fails if a client gets an error, or
if the cluster, the standby or a restore has wrong data.
"""

import itertools
import operator
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from hits import Client, encode

NODES, STANDBY, RESTORED = (7451, 7452, 7453), 7454, 7455
ACCOUNTS = [f"account:{number}" for number in range(200)]
COUNTERS = [f"transfers:{teller}" for teller in range(6)]


def connect(port: int) -> Client:
    """An error reply raises SystemExit."""
    return Client(port, 300)


def pack(*words: object) -> Any:
    return encode(*(it if isinstance(it, bytes) else str(it).encode() for it in words))


def ask(connection: Client, *words: object) -> Any:
    connection.send([pack(*words)])
    return connection.reply()


def wait(port: int, command: str, fits: Callable[[Any], object]) -> None:
    for _ in range(3000):
        with suppress(OSError, SystemExit):
            if fits(ask(connect(port), *command.split())):
                return
        time.sleep(0.2)
    sys.exit(f"timeout at port {port}: {command}")


def transfers(teller: int) -> Iterator[tuple[str, str, int]]:
    rng = random.Random(teller)
    while True:
        yield rng.choice(ACCOUNTS), rng.choice(ACCOUNTS), rng.randrange(100)


def audit(port: int) -> list[int]:
    """Checks every balance against the tellers' counters, and returns those."""
    found = [int(value or 0) for value in ask(connect(port), "MGET", *COUNTERS, *ACCOUNTS)]
    counts, balances = found[: len(COUNTERS)], dict.fromkeys(ACCOUNTS, 0)
    for teller, count in enumerate(counts):
        for source, target, amount in itertools.islice(transfers(teller), count):
            balances[source] -= amount
            balances[target] += amount
    assert found == [*counts, *balances.values()], f"wrong balances at port {port}"
    return counts


def memory_kb(process: subprocess.Popen[bytes], field: str) -> int:
    return int(Path(f"/proc/{process.pid}/status").read_text().split(f"{field}:")[1].split()[0])


class Trial:
    def __init__(self, stack: ExitStack) -> None:
        self.stack, self.binaries = stack, Path(sys.argv[1]).resolve()
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=sys.argv[2])))
        self.stopped, self.phase = threading.Event(), "before"
        self.counts = [0] * len(COUNTERS)
        self.waits: dict[str, list[float]] = {}
        self.marks: dict[str, list[int]] = {}

    def start(self, port: int, flags: str) -> subprocess.Popen[bytes]:
        flags += f" --port {port} --dir {port} --enable-debug-command yes"
        words = [str(self.binaries / "quoring"), *flags.split(), *sys.argv[4:]]
        process = self.stack.enter_context(subprocess.Popen(words, cwd=self.folder))
        self.stack.callback(process.kill)
        return process

    def ctl(self, words: str) -> None:
        subprocess.run([self.binaries / "quoring-ctl", *words.split()], cwd=self.folder, check=True)

    def transfer(self, teller: int) -> None:
        connection = connect(NODES[teller % len(NODES)])
        for source, target, amount in transfers(teller):
            if self.stopped.wait(0.005):
                return
            began = time.monotonic()
            body = ("DECRBY", source, amount), ("INCRBY", target, amount)
            commands = [("MULTI",), *body, ("INCR", COUNTERS[teller]), ("EXEC",)]
            connection.send(pack(*command) for command in commands)
            replies = [connection.reply() for _ in commands]
            self.counts[teller] += 1
            assert int(replies[-1][-1]) == self.counts[teller], replies
            self.waits.setdefault(self.phase, []).append(time.monotonic() - began)

    def enter(self, phase: str) -> None:
        self.phase, self.marks[phase] = phase, self.counts.copy()
        ask(connect(NODES[0]), "ARCHIVE", "MARK", phase)

    def split(self, servers: list[subprocess.Popen[bytes]], pool: ThreadPoolExecutor) -> None:
        time.sleep(10)
        self.enter("before")
        before_kb = [memory_kb(server, "VmRSS") for server in servers]
        for server in servers:
            Path(f"/proc/{server.pid}/clear_refs").write_text("5")
        began = time.monotonic()
        split = pool.submit(self.ctl, f"split --shards 32 --at 127.0.0.1:{NODES[0]}")
        wait(NODES[0], "NODES SPLIT", lambda it: b"asked" in it or b"shards=32" in it)
        self.enter("dividing")
        wait(NODES[0], "NODES SPLIT", lambda it: b"shards=32" in it or split.done())
        print(f"switched after {time.monotonic() - began:.1f} s")
        self.enter("checkpointing")
        split.result()
        print(f"complete after {time.monotonic() - began:.1f} s")
        wait(STANDBY, "NODES SPLIT", lambda it: it.strip() == b"shards=32 split=none")
        self.enter("after")
        time.sleep(5)
        for server, kb in zip(servers, before_kb, strict=True):
            print(f"memory: {kb // 1024} MiB, peak {memory_kb(server, 'VmHWM') / kb - 1:+.1%}")

    def run(self) -> None:
        peers = ",".join(f"{node}=127.0.0.1:1{port}" for node, port in enumerate(NODES, 1))
        common = f"--nodes {peers} --cluster-token {random.randbytes(16).hex()} --shards 2"
        servers = [
            self.start(port, f"--node {node} {common} --archive {self.folder}/archive")
            for node, port in enumerate(NODES, 1)
        ]
        wait(NODES[0], "ARCHIVE MARK empty", bool)
        wait(NODES[0], "PING", lambda _: any(self.folder.glob("archive/**/manifest")))
        servers.append(self.start(STANDBY, f"--standby-of {self.folder}/archive"))
        connection = connect(NODES[0])
        for batch in range(int(sys.argv[3])):
            pairs = [(f"key:{batch}:{number}", random.randbytes(500)) for number in range(2000)]
            ask(connection, "MSET", *itertools.chain(*pairs))
        wait(STANDBY, "DBSIZE", lambda it: it == ask(connection, "DBSIZE"))
        digest = ask(connect(STANDBY), "DEBUG", "DIGEST")
        with ThreadPoolExecutor(len(COUNTERS) + 1) as pool:
            tellers = pool.map(self.transfer, range(len(COUNTERS)))
            try:
                self.split(servers, pool)
            finally:
                self.stopped.set()
            list(tellers)
        for phase, waits in self.waits.items():
            print(f"{phase}: {len(waits)} transfers, the longest {max(waits) * 1000:.0f} ms")
        wait(STANDBY, f"MGET {' '.join(COUNTERS)}", lambda it: [*map(int, it)] == self.counts)
        assert audit(NODES[0]) == audit(STANDBY) == self.counts
        ask(connection, "DEL", *ACCOUNTS, *COUNTERS)
        for port in (STANDBY, *NODES):
            wait(port, "DEBUG DIGEST", lambda it: it == digest)
        for server in servers:
            server.kill()
        self.check_restores(digest)

    def check_restores(self, digest: bytes) -> None:
        for mark, counts in self.marks.items():
            self.ctl(f"restore archive --to-mark {mark} --dir {RESTORED}")
            server = self.start(RESTORED, "")
            wait(RESTORED, "DBSIZE", bool)
            assert all(map(operator.ge, audit(RESTORED), counts)), mark
            ask(connect(RESTORED), "DEL", *ACCOUNTS, *COUNTERS)
            assert ask(connect(RESTORED), "DEBUG", "DIGEST") == digest, mark
            server.kill()
            server.wait()
            shutil.rmtree(self.folder / str(RESTORED))
        print("the cluster, the standby and all restores are correct")


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    with ExitStack() as cleanup:
        Trial(cleanup).run()
