#!/usr/bin/env python3
"""Runs the cases of costs.txt at a small size: to train a build, or to compare two builds."""

import argparse
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from costs import Family, expand, read_cases, send
from hits import Client
from servers import Server

sys.path.append(str(Path(__file__).resolve().parents[1] / "instructions"))
import count  # noqa: E402

SIZE = 100
# The most instructions that a case may take, over those of the baseline.
RATIO_MAX = 1.05
# The first run warms the server up, and the least count is taken.
REPEATS = 3
# This wait would waste the training's time, and never end while the clocks stand still.
WAIT = " && BLPOP absent 0.5"


def run_family(server: Server, family: Family) -> Iterator[str]:
    """Yields each case after it has run."""
    numbers, reply = [*range(1, SIZE + 1)], None
    for line in ["FLUSHALL", *family.lines]:
        parts = line.removesuffix(WAIT).split(" && ")
        try:
            reply = send(server, [it for part in parts for it in expand(part, numbers, reply)])
        except SystemExit as error:
            raise SystemExit(f"{line}: {error}") from None
        yield line


def train(port: int, seconds: float, families: list[Family]) -> None:
    server = Server(0, port, Client(port))
    for family in families:
        deadline = time.monotonic() + seconds / len(families)
        while list(run_family(server, family)) and time.monotonic() < deadline:
            pass


def count_cases(binary: Path, families: list[Family]) -> Iterator[list[int]]:
    """Yields the instructions of each family's cases, on one core without persistence."""
    flags = ["--cores", "1", "--durability", "none", "--cluster-enabled", "yes"]
    with ExitStack() as stack:
        # With this clock a sleeping core lets background threads run; see preload.c.
        clock = count.Clock(stack)
        counted = stack.enter_context(count.started(binary.resolve(), flags, clock))
        clock.allow_timeouts(False)
        port = counted.socket.getpeername()[1]
        server = Server(counted.process.pid, port, Client(port))
        dump_alone = counted.least(lambda: None).instructions

        def dump() -> int:
            counted.await_rest()
            return counted.dump().instructions - dump_alone

        for family in families:
            runs = [[dump() for _ in run_family(server, family)][1:] for _ in range(REPEATS)]
            yield [min(counts) for counts in zip(*runs, strict=True)]


def compare(binary: Path, baseline: Path, families: list[Family]) -> None:
    counts = [list(count_cases(it, families)) for it in (binary, baseline)]
    failures = []
    print(f"{'family':15} {'sum':>5} {'worst':>5}  case")
    for family, own, base in zip(families, *counts, strict=True):
        ratios = [(a / b, line[:60]) for a, b, line in zip(own, base, family.lines, strict=True)]
        worst, case = max(ratios)
        print(f"{family.name:15} {sum(own) / sum(base):5.2f} {worst:5.2f}  {case}")
        failures += [f"{ratio:5.2f}  {line}" for ratio, line in ratios if ratio > RATIO_MAX]
    if failures:
        raise SystemExit("\n".join([f"\nOver {RATIO_MAX} of the baseline:", *failures]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    modes = parser.add_subparsers(dest="mode", required=True)
    mode = modes.add_parser("train", help="repeat the cases at a local server, and erase its data")
    mode.add_argument("port", type=int)
    mode.add_argument("seconds", type=float)
    mode = modes.add_parser("compare", help="count the instructions of two builds, with callgrind")
    mode.add_argument("binary", type=Path, help="quoring of tools/package/optimize")
    mode.add_argument("baseline", type=Path, help="quoring of cargo build --release")
    mode.add_argument("--only", nargs="+", metavar="FAMILY")
    parser.set_defaults(only=None)
    options = parser.parse_args()
    families = [it for it in read_cases()[0] if not options.only or it.name in options.only]
    if options.mode == "train":
        train(options.port, options.seconds, families)
    else:
        compare(options.binary, options.baseline, families)


if __name__ == "__main__":
    main()
