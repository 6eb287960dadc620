#!/usr/bin/env python3
"""CPU a request of streams, bitmaps, HyperLogLog and geo at 50x16, and memory a stream entry.

Each server runs alone on processor 0 without persistence. Servers take turns within a round.
The table has medians. Peers are found by their names in $PEERS_DIR.
"""

import argparse
import itertools
import os
import random
import statistics
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from hits import Client, encode
from large import benchmark
from saving import PEERS, info, start

ENTRIES = 300_000
BITMAP_BYTES = 1 << 17
NUMBER = "__rand_int__"
ENTRY = "sensor 1234 temperature 19.8"

# Name, requests, range of the random numbers, command. Later ones use the data of earlier ones.
TESTS = [
    ("XADD", ENTRIES, 1, f"XADD added * {ENTRY}"),
    ("XRANGE, 10 entries", 50_000, ENTRIES, f"XRANGE stream {NUMBER} + COUNT 10"),
    ("XREADGROUP, 1 entry", ENTRIES - 800, 1, "XREADGROUP GROUP g c COUNT 1 STREAMS stream >"),
    ("XACK", ENTRIES // 2, ENTRIES, f"XACK stream g {NUMBER}"),
    ("GEOSEARCH, 1 km", 20_000, 20_000, f"GEOSEARCH geo FROMMEMBER {NUMBER} BYRADIUS 1 km ASC"),
    ("SETBIT", 300_000, 100_000, f"SETBIT bits:{NUMBER} 100 1"),
    ("PFADD, dense", 300_000, 10**9, f"PFADD dense {NUMBER}"),
    ("PFADD, sparse", 300_000, 3_000, f"PFADD sparse:{NUMBER} {NUMBER}"),
    ("PFCOUNT, 1 key", 50_000, 1, "PFCOUNT dense"),
    ("PFCOUNT, 2 keys", 4_000, 1, "PFCOUNT dense other"),
    ("BITCOUNT, 128 KiB", 8_000, 1, "BITCOUNT left"),
    ("BITOP AND, 128 KiB", 8_000, 1, "BITOP AND both left right"),
]


class Server(NamedTuple):
    pid: int
    port: int
    client: Client

    def cpu_seconds(self) -> float:
        """Of the threads that still run, more exact than the ticks of the process."""
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(path.read_text().split()[0]) for path in threads) / 1e9

    def run_all(self, lines: Iterable[str]) -> None:
        commands = (encode(*line.encode().split()) for line in lines)
        while batch := list(itertools.islice(commands, 1000)):
            self.client.send(batch)
            for _ in batch:
                self.client.reply()


@contextmanager
def running(name: str, path: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="quoring-types-") as directory:
        options = argparse.Namespace(durability="none", spread=False)
        process, port, client = start(name, path, options, directory)
        try:
            yield Server(process.pid, port, client)
        finally:
            process.kill()
            process.wait()


def fill(server: Server) -> float:
    """Returns the bytes of a stream entry."""
    before = int(info(server.client)["used_memory"])
    server.run_all(f"XADD stream {number + 1} {ENTRY}" for number in range(ENTRIES))
    entry_bytes = (int(info(server.client)["used_memory"]) - before) / ENTRIES
    server.run_all(["XGROUP CREATE stream g 0"])
    dice = random.Random(1)
    server.run_all(
        f"GEOADD geo {dice.uniform(13, 14)} {dice.uniform(52, 53)} {number:012}"
        for number in range(20_000)
    )
    server.run_all(["PFADD other " + " ".join(map(str, range(50_000)))])
    server.run_all(
        f"SET {key} {dice.randbytes(BITMAP_BYTES // 2).hex()}" for key in ("left", "right")
    )
    return entry_bytes


def measure(server: Server) -> dict[str, float]:
    figures = {"bytes a stream entry": fill(server)}
    for name, requests, numbers, command in TESTS:
        before = server.cpu_seconds()
        benchmark(server, server.port, requests, *f"-c 50 -P 16 -r {numbers} {command}".split())
        figures[name] = (server.cpu_seconds() - before) * 1e6 / requests
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--peers", default="redis-7.0,redis-8.2,valkey-9.1")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    paths = {"quoring": options.quoring}
    paths |= {name: os.path.join(PEERS, name) for name in options.peers.split(",")}
    rounds: dict[str, list[dict[str, float]]] = {name: [] for name in paths}
    for _, name in itertools.product(range(options.rounds), paths):
        with running(name, paths[name]) as server:
            rounds[name].append(measure(server))
    print(f"| CPU µs a request | {' | '.join(paths)} | ratio to the best peer |")
    print("| --- " * (len(paths) + 2) + "|")
    for test in rounds["quoring"][0]:
        cells = [statistics.median(one[test] for one in rounds[name]) for name in paths]
        cells.append(cells[0] / min(cells[1:]))
        print(f"| {test} | {' | '.join(f'{cell:.2f}' for cell in cells)} |")


if __name__ == "__main__":
    main()
