#!/usr/bin/env python3
"""The latency of SETs at three voters with two read replicas, over that of three voters alone.

Both clusters run at once, and take turns under the same load. All nodes share one machine and one
disk, so a running replica competes with the voters. With both replicas stalled, none does.
"""

import argparse
import os
import signal
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from hits import free_port
from measuring import ANY_CPU, Section, leader_of, start_nodes
from page import OWN
from servers import Server, await_ready, spawn

LOAD = "--command 'SET <key> <value>' --no-load -c 10 --rate 500"
ROUNDS, SECONDS = 7, 2


def add_replica(section: Section, voter_line: list[object], directory: str | None) -> Server:
    def flag(name: str) -> str:
        return str(voter_line[voter_line.index(name) + 1])

    member = flag("--nodes").split(",")[0].removeprefix("1=")
    line = [*section.command(OWN, True, ANY_CPU), "--read-replica", "yes", "--join", member]
    line += ["--cluster-token", flag("--cluster-token"), "--peer-port", free_port()]
    if directory:
        own = section.stack.enter_context(TemporaryDirectory(dir=directory))
        line[line.index("--dir") + 1] = own
    return await_ready(*spawn(section.stack, line))


def compare(section: Section, name: str, alone: Server, with_replicas: Server) -> None:
    def latencies(leader: Server) -> dict[str, float]:
        figures = section.bench(f"127.0.0.1:{leader.port}", LOAD, ANY_CPU, SECONDS)
        return next(iter(figures.values()))

    rounds = [(latencies(alone), latencies(with_replicas)) for _ in range(ROUNDS)]
    for figure in ("p50", "p99"):
        ratios = [other[figure] / base[figure] for base, other in rounds]
        print(
            f"{name}: {figure} {median(base[figure] for base, _ in rounds):.0f} µs alone; "
            f"ratio {median(ratios):.2f}, from {min(ratios):.2f} to {max(ratios):.2f}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--dir", help="where the servers keep their data")
    parser.add_argument("--replica-dir", help="another disk for the read replicas")
    options = parser.parse_args(namespace=argparse.Namespace(smoke=False))
    with ExitStack() as stack:
        section = Section(options, stack)
        (_, first), (lines, second) = (
            start_nodes(section, lambda: section.command(OWN, True, ANY_CPU)) for _ in range(2)
        )
        leaders = leader_of(first), leader_of(second)
        compare(section, "control, no replica", *leaders)
        replicas = [add_replica(section, lines[0], options.replica_dir) for _ in range(2)]
        for name, replica in zip(["one of two stalled", "both stalled"], replicas, strict=True):
            os.kill(replica.pid, signal.SIGSTOP)
            compare(section, name, *leaders)


if __name__ == "__main__":
    main()
