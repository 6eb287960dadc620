#!/usr/bin/env python3
"""CPU time of BITOP, PFCOUNT, COPY and an import on one core, beside Redis and Valkey.

An import counts the server and quoring-ctl. A peer loads its own RDB file instead, and a durable
peer then saves it. The row RESTORE sends the same keys to each server as commands.
"""

import argparse
import os
import resource
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path
from statistics import median

from hits import encode
from measuring import NAMES, PEERS, VALKEY, Section, expect_count, load
from page import OWN, Figures
from roundtrip import BATCH, FILL
from servers import Server, peer_path

COPY = "redis.call('COPY', KEYS[1], KEYS[2]) redis.call('DEL', KEYS[2])"
# Label, requests in a round, arguments of valkey-benchmark.
COMMANDS = [
    ("BITOP AND, 128 KiB", 1_600, "BITOP AND both left right"),
    ("PFCOUNT", 100_000, "PFCOUNT visitors"),
    ("5,000 x COPY, DEL", 3, f'-c 1 -P 1 EVAL "for i = 1, 5000 do {COPY} end" 2 visitors copy'),
    # The log omits a result that the next write replaces. It needs nearly all of these.
    ("BITOP to 100 keys", 800, "-r 100 BITOP AND both:__rand_int__ left right"),
    ("COPY to 100 keys", 8_000, "-r 100 COPY visitors copy:__rand_int__ REPLACE"),
]


def commands(section: Section, durable: bool) -> Iterator[tuple[str, Figures]]:
    servers = section.start_all(durable)
    for server in servers.values():
        server.run_all(f"SET {key} {os.urandom(1 << 16).hex()}" for key in ("left", "right"))
        server.client.run("PFADD", "visitors", *map(str, range(20_000)))
    for label, requests, arguments in COMMANDS:
        yield label, section.compare(servers, partial(load, requests, arguments))["cpu"]


def snapshot_of(server: Server) -> Path:
    return Path(server.client.run("CONFIG", "GET", "dir")[1].decode()) / "dump.rdb"


def start_source(section: Section, name: str) -> Server:
    source = section.start(name, False)
    source.client.run("EVAL", FILL, "0", "0", str(section.options.keys))
    source.client.run("SAVE")
    return source


@cache
def restores(source: Server, count: int) -> bytes:
    lines = []
    for first in range(0, count, BATCH):
        keys = [b"key:%d" % number for number in range(first, min(first + BATCH, count))]
        source.client.send([encode(b"DUMP", key) for key in keys])
        lines += [encode(b"RESTORE", key, b"0", source.client.reply()) for key in keys]
    return b"".join(lines)


def run_client(words: list[object], data: bytes = b"") -> float:
    """Returns its CPU seconds."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    subprocess.check_output(["taskset", "-c", "1", *map(str, words)], input=data)
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def transfer(
    options: argparse.Namespace, label: str, name: str, durable: bool, source: Server
) -> float:
    """Copies the keys of `source` into a new server. Returns the CPU microseconds per key."""
    with ExitStack() as stack:
        server = Section(options, stack).start(name, durable, "--enable-debug-command yes")
        seconds = -server.cpu_seconds()
        if label == "RESTORE":
            cli = Path(peer_path(PEERS[VALKEY])).with_name("valkey-cli")
            run_client([cli, "-p", server.port, "--pipe"], restores(source, options.keys))
        elif name == OWN:
            words = [options.programs / "quoring-ctl", "import", snapshot_of(source)]
            seconds += run_client([*words, "--at", f"127.0.0.1:{server.port}"])
        else:
            shutil.copy(snapshot_of(source), snapshot_of(server))
            server.run_all(["DEBUG RELOAD NOSAVE"] + ["SAVE"] * durable)
        expect_count(server, "DBSIZE", options.keys)
        return float(1e6 * (seconds + server.cpu_seconds()) / options.keys)


def show(label: str, durable: bool, cpu: Figures) -> None:
    figures = "".join(f"{cpu[name]:12.2f}" for name in NAMES)
    ratio = min(cpu[name] for name in PEERS) / cpu[OWN]
    print(f"{label:20}{'durable' if durable else 'none':8}{figures}{ratio:8.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with quoring and quoring-ctl")
    parser.add_argument("--dir", default="/var/tmp", help="a directory on the disk to measure")
    parser.add_argument("--keys", type=int, default=300_000, help="keys to import")
    parser.add_argument("--smoke", action="store_true", help="one round of each measurement")
    options = parser.parse_args()
    names = "".join(f"{name:>12}" for name in NAMES)
    print(f"{'CPU µs per request or key':28}{names}    best peer / {OWN}")
    for durable in (False, True):
        with ExitStack() as stack:
            for label, cpu in commands(Section(options, stack), durable):
                show(label, durable, cpu)
    with ExitStack() as stack:
        section = Section(options, stack)
        sources = {name: start_source(section, name) for name in PEERS}
        sources[OWN] = sources[VALKEY]
        for label in ("import", "RESTORE"):
            for durable in (False, True):
                rounds = [
                    {name: transfer(options, label, name, durable, sources[name]) for name in NAMES}
                    for _ in section.rounds(3)
                ]
                show(label, durable, {name: median(it[name] for it in rounds) for name in NAMES})


if __name__ == "__main__":
    main()
