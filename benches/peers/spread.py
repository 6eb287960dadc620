#!/usr/bin/env python3
"""A cluster with spread leaders: kills, the move of a large shard, and growth to six nodes.

`control` gives the disk the work of a move, without one.
A client for each shard increments a counter, one write at a time, and follows MOVED. In the end
each counter must have all that was acknowledged, and no more than what was in doubt.
"""

import argparse
import binascii
import itertools
import mmap
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from pathlib import Path

NODES = 6
PATIENCE_S = 300
PAUSE_S = 0.01
# The time before a move with which it is compared.
QUIET_S = 20
# As the server has them by default.
PIECE_BYTES = 256 << 10
MOVED_BYTES_PER_S = 64 << 20
# Below those that connections take: a node that is down must find its ports free again.
PORTS = iter(random.sample(range(10_000, 30_000), 1000))


def free_port() -> int:
    for port in PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    sys.exit("no port is free")


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def ask_all(self, commands: list[str]) -> list[str]:
        """For replies of one line, or of one string."""
        self.socket.sendall("".join(f"{command}\r\n" for command in commands).encode())
        return [self.read() for _ in commands]

    def ask(self, command: str) -> str:
        return self.ask_all([command])[0]

    def read(self) -> str:
        line = self.replies.readline().decode().rstrip()
        if not line:
            raise ConnectionResetError
        is_string = line.startswith("$") and line != "$-1"
        return self.replies.read(int(line[1:]) + 2)[:-2].decode() if is_string else line

    def fill(self, commands: Iterable[str]) -> None:
        rest = iter(commands)
        while batch := list(itertools.islice(rest, 500)):
            if errors := [reply for reply in self.ask_all(batch) if reply.startswith("-")]:
                sys.exit(errors[0])


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(OSError):
            if holds():
                return
        time.sleep(0.1)
    sys.exit(f"not within {PATIENCE_S} s: {what}")


class Cluster:
    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self.options, self.stack = options, stack
        self.folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
        self.ports = {node: free_port() for node in range(1, NODES + 1)}
        self.peers = {node: free_port() for node in self.ports}
        self.token = os.urandom(16).hex()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int, *flags: object) -> None:
        own = ["--dir", f"{self.folder}/{node}", "--port", self.ports[node], "--cluster-enabled"]
        words = [self.options.quoring, *own, "yes", *flags, *self.options.flags]
        out = None if self.options.verbose else subprocess.DEVNULL
        variables = {**os.environ, "QUORING_CLUSTER_TOKEN": self.token}
        process = subprocess.Popen(list(map(str, words)), env=variables, stdout=out, stderr=out)
        self.processes[node] = self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def start_founder(self, node: int) -> None:
        nodes = ",".join(f"{node}=127.0.0.1:{port}" for node, port in self.peers.items())
        shards = self.options.shards
        self.start(node, "--node", node, "--nodes", nodes, "--cores", 1, "--shards", shards)

    def found(self) -> None:
        for node in self.ports:
            self.start_founder(node)
        self.spread()

    def spread(self) -> None:
        self.order("NODES SPREAD 3")
        until("balance", self.is_balanced)

    def ask(self, command: str, node: int = 1) -> str:
        return Client(self.ports[node]).ask(command)

    def order(self, command: str) -> None:
        until(command, lambda: self.ask(command) == "+OK")

    def shards(self) -> list[dict[str, str]]:
        lines = [line for line in self.ask("NODES SHARDS").splitlines() if "slots=" in line]
        return [dict(field.split("=") for field in line.split()) for line in lines]

    def is_balanced(self) -> bool:
        shards = self.shards()
        is_placed = all(it["voters"].count(",") == 2 and "to_voters" not in it for it in shards[1:])
        leaders = {shard["leader"] for shard in shards}
        everybody = {str(node) for node in self.ports}
        return is_placed and leaders == everybody and self.ask("NODES BALANCE PLAN") == ""

    def tag_of(self, shard: int) -> str:
        tags = (f"{number}" for number in itertools.count())
        count: int = self.options.shards
        slots = ((tag, binascii.crc_hqx(tag.encode(), 0) % 16384) for tag in tags)
        return next(f"{{{tag}}}" for tag, slot in slots if slot * count // 16384 == shard)


class Writer(threading.Thread):
    """`writes` has the beginning and the end of each, with all its tries."""

    def __init__(self, cluster: Cluster, shard: int) -> None:
        super().__init__(daemon=True)
        self.key, self.ports = f"{cluster.tag_of(shard)}count", list(cluster.ports.values())
        self.client: Client | None = None
        self.port, self.goes_on, self.value, self.in_doubt = self.ports[0], True, 0, 0
        self.writes: list[tuple[float, float]] = []
        self.errors: Counter[str] = Counter()
        self.start()

    def run(self) -> None:
        while self.goes_on:
            began = time.perf_counter()
            while not self.try_write():
                pass
            self.writes.append((began, time.perf_counter()))
            time.sleep(PAUSE_S)

    def try_write(self) -> bool:
        try:
            self.client = self.client or Client(self.port)
            reply = self.client.ask(f"INCR {self.key}")
        except OSError:
            self.in_doubt += self.client is not None
            self.client = None
            self.port = self.ports[(self.ports.index(self.port) + 1) % NODES]
            return False
        if reply.startswith(":"):
            if not self.value < int(reply[1:]) <= self.value + 1 + self.in_doubt:
                self.errors[f"WRONG: {reply} after {self.value}"] += 1
            self.value, self.in_doubt = int(reply[1:]), 0
            return True
        self.errors[reply.split()[0]] += 1
        self.in_doubt += "may or may not" in reply
        if reply.startswith("-MOVED"):
            self.client, self.port = None, int(reply.rsplit(":")[-1])
        return False

    def times_ms(self, since: float, end: float) -> list[float]:
        return [1e3 * (to - at) for at, to in self.writes[-30_000:] if since <= to and at <= end]


def p99(times: list[float]) -> float:
    return sorted(times)[len(times) * 99 // 100]


def window_ms(writers: Iterable[Writer], since: float, end: float) -> list[float]:
    return [took for writer in writers for took in writer.times_ms(since, end)]


def finish(writers: list[Writer]) -> None:
    for writer in writers:
        writer.goes_on = False
        writer.join()
    errors = sum((writer.errors for writer in writers), Counter[str]())
    print(f"{sum(len(writer.writes) for writer in writers)} writes; errors: {dict(errors)}")
    if any(error.startswith("WRONG") for error in errors):
        sys.exit("a counter is wrong")


def kills(cluster: Cluster) -> None:
    cluster.found()
    writers = [Writer(cluster, shard) for shard in range(cluster.options.shards)]
    gaps: list[float] = []
    before: list[float] = []
    meanwhile: list[float] = []
    for node in itertools.islice(itertools.cycle(cluster.ports), cluster.options.kills):
        led = [at for at, shard in enumerate(cluster.shards()) if shard["leader"] == str(node)]
        time.sleep(0.5)
        killed = time.perf_counter()
        cluster.processes[node].kill()
        cluster.processes[node].wait()
        dead = time.perf_counter()

        def are_served(dead: float = dead) -> bool:
            return all(writer.writes and writer.writes[-1][0] > dead for writer in writers)

        until("writes", are_served)
        others = [writer for at, writer in enumerate(writers) if at not in led]
        gaps += [max(writers[at].times_ms(killed, time.perf_counter())) for at in led]
        before += window_ms(others, killed - 0.3, killed)
        meanwhile += window_ms(others, killed, killed + 0.3)
        cluster.start_founder(node)
        until("balance", cluster.is_balanced)
    print(f"{len(gaps)} leads lost: median {statistics.median(gaps):.0f} ms, most {max(gaps):.0f}")
    print(f"p99 of the other shards: {p99(before):.1f} ms before, {p99(meanwhile):.1f} meanwhile")
    finish(writers)


def move(cluster: Cluster) -> None:
    cluster.found()
    cluster.order("NODES BALANCE OFF")
    shard, tag = cluster.shards()[1], cluster.tag_of(1)
    client, count = Client(cluster.ports[int(shard["leader"])]), cluster.options.megabytes * 500

    def value() -> str:
        """It does not compress."""
        return random.randbytes(500).hex()

    client.fill(f"HSET {tag}hash {number} {value()}" for number in range(count))
    client.fill(f"SET {tag}{number} {value()}" for number in range(count))
    for node in shard["voters"].split(","):
        cluster.ask("SAVE", int(node))
    writers = [Writer(cluster, shard) for shard in range(cluster.options.shards)]
    for _ in range(cluster.options.moves):
        time.sleep(QUIET_S + 1)
        to = move_once(cluster, writers)
        if cluster.ask(f"HLEN {tag}hash", to) != f":{count}":
            sys.exit("the hash is not at its new leader")
    finish(writers)


def move_once(cluster: Cluster, writers: list[Writer]) -> int:
    """The replica of the leader goes to another node, which is returned."""
    shard, began = cluster.shards()[1], time.perf_counter()
    to = next(node for node in cluster.ports if str(node) not in shard["voters"])
    cluster.order(f"NODES MOVE 1 {shard['leader']} {to}")
    until("the move", lambda: "to_voters" not in cluster.shards()[1])
    print(f"{int(shard['bytes']) / 1e9:.2f} GB moved in {time.perf_counter() - began:.1f} s")
    compare_since(began, {"the shard": writers[1:2], "others": writers[:1] + writers[2:]})
    return to


def compare_since(began: float, groups: dict[str, list[Writer]]) -> None:
    ended = time.perf_counter()
    for name, own in groups.items():
        for when, span in (("before", (began - QUIET_S, began)), ("meanwhile", (began, ended))):
            times = window_ms(own, *span)
            print(f"{name} {when}: p99 {p99(times):.1f} ms, longest {max(times):.1f}", flush=True)


def control(cluster: Cluster) -> None:
    """No move. This script writes a file and copies it on the same disk, at the rate of a move."""
    cluster.found()
    writers = [Writer(cluster, shard) for shard in range(cluster.options.shards)]
    time.sleep(QUIET_S + 1)
    began, piece = time.perf_counter(), mmap.mmap(-1, PIECE_BYTES)
    piece.write(random.randbytes(PIECE_BYTES))
    flags, count = os.O_CREAT | os.O_RDWR | os.O_DIRECT, cluster.options.megabytes * 10**6
    original, copy = (os.open(f"{cluster.folder}/{name}", flags) for name in ("original", "copy"))
    for file in (original, copy):
        since = time.perf_counter()
        for offset in range(0, count, PIECE_BYTES):
            if file == copy:
                os.preadv(original, [piece], offset)
            os.pwrite(file, piece, offset)
            time.sleep(max(0, since + offset / MOVED_BYTES_PER_S - time.perf_counter()))
        os.fsync(file)
    compare_since(began, {"all": writers})
    finish(writers)


def grow(cluster: Cluster) -> None:
    keys, first = cluster.options.keys, f"127.0.0.1:{cluster.peers[1]}"
    for shards in (2, cluster.options.shards):
        cluster.start(1, "--cores", 2, "--shards", shards)
        until("the server", lambda: cluster.ask("DBSIZE").startswith(":"))
        if shards == 2:
            Client(cluster.ports[1]).fill(f"SET key:{key} {key:064}" for key in range(keys))
            cluster.processes[1].terminate()
            cluster.processes[1].wait()
            began = time.perf_counter()
    print(f"split after {time.perf_counter() - began:.1f} s")
    writers = [Writer(cluster, shard) for shard in range(cluster.options.shards)]
    cluster.order(f"NODES GROW {cluster.token} ADVERTISE 127.0.0.1 PEER-PORT {cluster.peers[1]}")
    for node in range(2, NODES + 1):
        cluster.start(node, "--cores", 1, "--peer-port", cluster.peers[node], "--join", first)
    until("six voters", lambda: cluster.ask("NODES").count("role=voter") == NODES)
    cluster.spread()
    sizes = [int(cluster.ask("DBSIZE", node)[1:]) for node in cluster.ports]
    print(f"six nodes lead after {time.perf_counter() - began:.1f} s, with {sizes} keys")
    print(f"longest write: {max(window_ms(writers, began, time.perf_counter())):.0f} ms")
    if sum(sizes) != keys + len(writers):
        sys.exit("keys are missing")
    finish(writers)


def main() -> None:
    parts = {"kills": kills, "move": move, "control": control, "grow": grow}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("--quoring", type=Path, default=Path("target/release/quoring"))
    parser.add_argument("--dir", help="where the data directories are made")
    parser.add_argument("--shards", type=int, default=12)
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--moves", type=int, default=2)
    parser.add_argument("--megabytes", type=int, default=2000, help="half of them in one hash")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--flags", action="append", default=[], help="for every server")
    parser.add_argument("--verbose", action="store_true", help="show the servers' logs")
    options = parser.parse_args()
    with ExitStack() as stack:
        parts[options.part](Cluster(options, stack))


if __name__ == "__main__":
    main()
