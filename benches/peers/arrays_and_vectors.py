#!/usr/bin/env python3
"""CPU time and memory of arrays and vector sets, beside Redis 8.8 on the same processor.

The ratios are Quoring's figure over Redis's. VSIM is compared at the recall that Redis reaches.
"""

import argparse
import math
import os
import random
import struct
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from documents import request, show
from hits import encode
from measuring import Section, load
from page import OWN
from servers import Server, cpu_seconds

REDIS = "Redis 8.8"
DIMENSIONS, QUERY_COUNT = 384, 500
EFFORTS = [10, 14, 20, 30, 45, 70, 100, 150, 250, 400, 800]

ARRAY_COMMANDS = {
    "ARSET": "ARSET dense __rand_int__ value",
    "ARGET": "ARGET dense __rand_int__",
    "ARINSERT": "ARINSERT log value",
    "ARRING": "ARRING ring 1000 value",
    "ARLASTITEMS 100": "ARLASTITEMS ring 100",
    "ARGETRANGE 100": "ARGETRANGE dense 5000 5099",
    "AROP SUM 1000": "AROP numbers 0 999 SUM",
    "AROP MAX 1000": "AROP numbers 0 999 MAX",
    "AROP SUM 1000 fractions": "AROP fractions 0 999 SUM",
    "AROP SUM 1000 prices": "AROP prices 0 999 SUM",
    "ARGREP MATCH 1000": "ARGREP dense 0 999 MATCH 777",
    "ARGREP RE 1000": "ARGREP dense 0 999 RE [7-9]77$",
}
ARRAY_VALUES: dict[str, Callable[[int], tuple[int, object]]] = {
    "numbers": lambda at: (at, at * 7),
    "fractions": lambda at: (at, at % 4000 / 4),
    "prices": lambda at: (at, at * 7919 % 100_000 / 100),
    "dense": lambda at: (at, f"v{at % 100_000}"),
    "long": lambda at: (at, f"{at:-<40}"),
    "sparse": lambda at: (at * 1000, at),
}


def send(server: Server, requests: list[bytes]) -> list[Any]:
    replies = []
    for batch in (requests[at : at + 50] for at in range(0, len(requests), 50)):
        server.client.send(batch)
        replies += [server.client.reply() for _ in batch]
    return replies


def used_bytes(server: Server) -> int:
    return int(server.client.run("INFO", "memory").split(b"used_memory:")[1].split()[0])


def cost(server: Server, requests: list[bytes]) -> tuple[float, float, list[Any]]:
    """The CPU time in µs and the memory of one request, and the replies."""
    seconds, used = cpu_seconds(server.pid), used_bytes(server)
    replies = send(server, requests)
    seconds, used = cpu_seconds(server.pid) - seconds, used_bytes(server) - used
    return 1e6 * seconds / len(requests), used / len(requests), replies


def arrays(section: Section, servers: dict[str, Server]) -> None:
    for key, element in ARRAY_VALUES.items():
        count = section.scaled(1_000_000 if key == "dense" else 200_000)
        requests = [request(["ARSET", key, *element(at)]) for at in range(count)]
        own, base = (cost(server, requests)[1] for server in servers.values())
        show(f"bytes of an element: {key}", own, base, 1)
    for label, command in ARRAY_COMMANDS.items():
        requests_count = section.scaled(20_000 if " " in label else 500_000)
        times = section.compare(servers, partial(load, requests_count, command), 3)["cpu"]
        show(f"CPU in µs: {label}", times[OWN], times[REDIS], 1.5)


def read_vectors(path: Path | None, count: int) -> list[bytes]:
    """Without a file, the vectors mix a few of 2,000 topics, with noise."""
    if path:
        with path.open("rb") as file:
            return [file.read(4 * DIMENSIONS) for _ in range(count)]
    topics, noises = (
        [[random.gauss(0, spread) for _ in range(DIMENSIONS)] for _ in range(2000)]
        for spread in (1, 0.4)
    )

    def vector() -> bytes:
        rows = zip(*random.sample(topics, 2), *random.sample(noises, 2), strict=True)
        weight = random.random()
        return struct.pack(f"<{DIMENSIONS}f", *(a + weight * b + c + d for a, b, c, d in rows))

    return [vector() for _ in range(count)]


def curve(server: Server, queries: list[bytes], *options: bytes) -> list[tuple[float, float]]:
    """The recall of ten neighbors and the CPU time, for each of the efforts."""

    def searches(*more: bytes) -> list[bytes]:
        return [encode(b"VSIM", b"vectors", b"FP32", it, *options, *more) for it in queries]

    truths, points = send(server, searches(b"TRUTH")), []
    for effort in EFFORTS:
        time, _, replies = cost(server, searches(b"EF", b"%d" % effort) * max(2, 400 // effort))
        found = sum(len(set(a) & set(b)) for a, b in zip(truths, replies, strict=False))
        points.append((found / 10 / len(queries), time))
    return points


def time_at(points: list[tuple[float, float]], recall: float) -> float:
    for (low, low_time), (high, high_time) in pairwise([(0.0, points[0][1]), *points]):
        if high >= recall:
            return low_time + (high_time - low_time) * (recall - low) / (high - low)
    return math.nan


def vector_sets(section: Section, servers: dict[str, Server]) -> None:
    rows = read_vectors(section.options.vectors, QUERY_COUNT + section.scaled(100_000))
    queries, named = rows[:QUERY_COUNT], list(enumerate(rows[QUERY_COUNT:]))
    additions = [encode(b"VADD", b"vectors", b"FP32", it, b"e%d" % at) for at, it in named]
    own, base = (cost(server, additions) for server in servers.values())
    show("CPU in µs: VADD", own[0], base[0], 0.67)
    show("bytes of an element: vector set", own[1], base[1], 1)
    points = curve(servers[OWN], queries)
    for label, options in [("VSIM", []), ("VSIM NOTHREAD", [b"NOTHREAD"])]:
        baseline = dict(zip(EFFORTS, curve(servers[REDIS], queries, *options), strict=True))
        for effort in (30, 100, 250):
            recall, time = baseline[effort]
            title = f"CPU in µs: {label}, recall {recall:.3f} (Redis's EF {effort})"
            show(title, time_at(points, recall), time, 0.5)
    removals = [encode(b"VREM", b"vectors", b"e%d" % at) for at, _ in named[::10]]
    own, base = (cost(server, removals) for server in servers.values())
    show("CPU in µs: VREM", own[0], base[0], 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with quoring")
    parser.add_argument("--dir", default="/var/tmp", help="a directory on the disk to measure")
    parser.add_argument("--vectors", type=Path, help="sentences.f32 of benches/search/data.py")
    parser.add_argument("--only", choices=["arrays", "vector_sets"], help="measure one type")
    parser.add_argument("--durable", action="store_true", help="both servers sync each write")
    parser.add_argument("--smoke", action="store_true", help="one short round of each measurement")
    options = parser.parse_args()
    random.seed(1)
    os.sched_setaffinity(0, {1})
    print(f"{'':60}{'Quoring':>10}{'Redis':>10}{'ratio':>7}{'goal':>6}")
    for measure in (it for it in (arrays, vector_sets) if options.only in (None, it.__name__)):
        with ExitStack() as stack:
            section = Section(options, stack)
            measure(section, {name: section.start(name, options.durable) for name in (OWN, REDIS)})


if __name__ == "__main__":
    main()
