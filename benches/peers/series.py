#!/usr/bin/env python3
"""Memory and CPU time of time series, each beside its baseline from the same run.

Gorilla's size is that of the series' DUMP, which has Redis's chunks without their unused bytes.
"""

import argparse
import csv
import itertools
import os
import random
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from statistics import median

from documents import Bench, request, show
from measuring import Section

START_MS = 1_767_225_600_000
Samples = Iterable[tuple[int, object]]


def load(bench: Bench, samples: Samples) -> int:
    """Replaces the series `k`, and returns its length."""
    bench.run("DEL", "k")
    bench.run("TS.CREATE", "k")
    rows = list(samples)
    for at in range(0, len(rows), 2000):
        words = (word for time, value in rows[at : at + 2000] for word in ("k", time, value))
        bench.server.client.run("TS.MADD", *map(str, words))
    return len(rows)


def size(bench: Bench, label: str, samples: Samples, goal: float) -> None:
    count = load(bench, samples)
    own, gorilla = int(bench.run("MEMORY", "USAGE", "k")), len(bench.run("DUMP", "k"))
    show(f"bytes a sample: {label} / Gorilla", own / count, gorilla / count, goal)


def drifting(count: int, step_ms: int) -> Samples:
    values = itertools.accumulate(random.gauss(0, 0.1) for _ in range(count))
    return zip(itertools.count(START_MS, step_ms), (f"{50 + it:.2f}" for it in values))


def generated(bench: Bench) -> None:
    count = bench.section.scaled(200_000)
    size(bench, "drifting, two decimals", drifting(count, 1000), 0.6)
    kinds: list[tuple[str, int, Callable[[int], object], float]] = [
        ("noisy, two decimals, jitter", 50, lambda _: f"{random.uniform(0, 100):.2f}", 0.6),
        ("constant", 1, lambda _: 1, 1.05),
        ("counter", 1, lambda at: 9 * at + random.randrange(9), 1.05),
        ("full precision, jitter", 999, lambda _: random.random(), 1.05),
        ("full precision, rare changes", 1, lambda at: (at // 500 + 0.1) ** 0.5, 1.05),
    ]
    for label, jitter_ms, value, goal in kinds:
        times = (START_MS + 1000 * at + random.randrange(jitter_ms) for at in range(count))
        size(bench, label, ((time, value(at)) for at, time in enumerate(times)), goal)


def measured(bench: Bench, path: Path, columns: list[str]) -> None:
    """Of several rows with one time, the last counts."""
    with path.open() as file:
        rows = {row[columns[0]]: row for row in csv.DictReader(file)}
    times = {it: int(datetime.fromisoformat(it).timestamp() * 1000) for it in rows}
    for name in columns[1:]:
        samples = [(times[it], row[name]) for it, row in rows.items()]
        size(bench, name, sorted(it for it in samples if it[1] not in ("", "NA")), 0.6)


def appends(bench: Bench) -> None:
    def value() -> str:
        return f"{random.uniform(0, 100):.2f}"

    before = bench.field("used_memory_dataset")
    for time in range(START_MS, START_MS + 12_000, 1000):
        bench.send([request(["TS.ADD", f"s:{key}", time, value()]) for key in range(bench.keys)])
    used = (bench.field("used_memory_dataset") - before) / bench.keys
    show("memory of a key with 12 samples / 300 bytes", used, 300, 1)

    # Requests in flight together have different keys, so they cannot overtake each other.
    keys = 2 * bench.options.clients * bench.options.pipeline
    steps = [(divmod(at, keys) for at in itertools.count()) for _ in range(2)]

    def add(kind: int, name: str, *field: str) -> list[object]:
        step, key = next(steps[kind])
        return [name, f"{kind}:{key}", START_MS + 1000 * step, *field, value()]

    # Enough for every series to seal a chunk.
    rounds = [
        [bench.cost(lambda: add(0, "TS.ADD")), bench.cost(lambda: add(1, "XADD", "v"))]
        for _ in bench.section.rounds(40)
    ]
    own, base = (sum(it.cpu_us for it in row) / len(row) for row in zip(*rounds, strict=True))
    show("CPU in µs: TS.ADD / XADD", own, base, 1)


def averages(bench: Bench, step_ms: int) -> None:
    """`last` has no summary, so it decodes every sample and gives the same number of rows."""

    def cpu_ms(function: str) -> float:
        before = bench.server.cpu_seconds()
        for _ in range(10):
            bench.server.client.run(*f"TS.RANGE k - + AGGREGATION {function} 3600000".split())
        return float(100 * (bench.server.cpu_seconds() - before))

    # The CPU time of a thread that has ended would be missed.
    bench.run("CONFIG", "SET", "large-command-elements", 0)
    count = load(bench, drifting(bench.section.scaled(1_000_000), step_ms))
    rounds = [(cpu_ms("avg"), cpu_ms("last")) for _ in bench.section.rounds(7)]
    own, base = map(median, zip(*rounds, strict=True))
    show(f"CPU in ms: hourly avg of {count}, {step_ms} ms apart / decoded", own, base, 0.2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with quoring")
    parser.add_argument("--dir", default="/var/tmp", help="a directory on the disk to measure")
    parser.add_argument("--csv", nargs="+", help="a file, its column of times, and those of values")
    parser.add_argument("--smoke", action="store_true", help="one short round of each measurement")
    parser.set_defaults(clients=50, pipeline=16)
    options = parser.parse_args()
    random.seed(1)
    os.sched_setaffinity(0, {1})
    print(f"{'':60}{'figure':>10}{'baseline':>10}{'ratio':>7}{'goal':>6}")
    with ExitStack() as stack:
        bench = Bench(Section(options, stack))
        appends(bench)
        generated(bench)
        if options.csv:
            measured(bench, Path(options.csv[0]), options.csv[1:])
        for step_ms in (1000, 10_000):
            averages(bench, step_ms)


if __name__ == "__main__":
    main()
