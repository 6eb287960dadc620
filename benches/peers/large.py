#!/usr/bin/env python3
"""The latency of small SETs while a cluster of three nodes replicates one large value.

The small SETs go to another shard at a fixed rate. As a control, they go to a standalone server
that shares only the machine with the cluster. Each line compares them with the same load at rest.
"""

import argparse
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from hits import encode
from measuring import ANY_CPU, Section, leader_of, start_nodes
from page import OWN
from servers import Server

# The keys `a` and `b` are on different shards.
LARGE_KEY, SMALL_LOAD = b"a", "--command 'SET {b}<key> <value>' --no-load -c 50 --rate 2000"
LAYOUTS = {"one core": "--cores 1 --shards 2", "default": "", "two cores": "--cores 2"}
ROUNDS = 5


def set_large(leader: Server, command: bytes) -> float:
    began = time.perf_counter()
    leader.client.send([command])
    leader.client.reply()
    return time.perf_counter() - began


def report(section: Section, name: str, leader: Server, loaded: Server, command: bytes) -> None:
    def p99_ms(seconds: float) -> float:
        figures = section.bench(f"127.0.0.1:{loaded.port}", SMALL_LOAD, ANY_CPU, seconds)
        return next(iter(figures.values()))["p99"] / 1e3

    usual, beside, durations = [], [], [set_large(leader, command)]
    with ThreadPoolExecutor(1) as pool:
        for _ in range(ROUNDS):
            # The load outlasts the large write, and its warm-up ends before that write begins.
            seconds = 1.5 * median(durations)
            usual.append(p99_ms(seconds))
            load = pool.submit(p99_ms, seconds)
            time.sleep(0.2 * seconds)
            durations.append(set_large(leader, command))
            beside.append(load.result())
    print(
        f"{name}: the large SET takes {median(durations):.2f} s; p99 {median(beside):.2f} ms, "
        f"usually {median(usual):.2f} ms; ratio {median(beside) / median(usual):.1f}"
    )


def measure(section: Section, name: str, command: bytes) -> None:
    flags = LAYOUTS[name].split()
    _, nodes = start_nodes(section, lambda: [*section.command(OWN, True, ANY_CPU), *flags])
    leader = leader_of(nodes)
    report(section, name, leader, leader, command)
    report(section, f"{name}, control", leader, section.start(OWN, True, cpus=ANY_CPU), command)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--dir", help="where the servers keep their data")
    parser.add_argument("--megabytes", type=int, default=200)
    options = parser.parse_args(namespace=argparse.Namespace(smoke=False))
    command = encode(b"SET", LARGE_KEY, os.urandom(options.megabytes * 10**6))
    for name in LAYOUTS:
        with ExitStack() as stack:
            measure(Section(options, stack), name, command)


if __name__ == "__main__":
    main()
