#!/usr/bin/env python3
"""The table of targets in docs/performance.md: Quoring against the best peer of each cell.

All servers of a part run at once on processor 0, and take short turns; the client has processor 1.
Each figure is the median of its turns. Peers are found in $PEERS_DIR.
"""

import argparse
import csv
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import restart
from encryption import Node
from growth import PATIENCE_S, connect, expect, free_port
from hits import encode
from saving import JEMALLOC, PEERS, resident_bytes

OWN = "quoring"
KEYS = 1_000_000
# The words of redis-benchmark, the requests of a turn, and the target.
COMMANDS = {
    "SET": ("-t set", 200_000, 1.5),
    "GET": ("-t get", 200_000, 1.4),
    "MSET of ten": ("-t mset", 40_000, 2.0),
    "MGET of ten": ("MGET" + " key:__rand_int__" * 10, 40_000, 2.0),
    "HSET": ("-t hset", 200_000, 1.5),
    "SADD": ("-t sadd", 200_000, 1.5),
    "INCR": ("-t incr", 200_000, 1.35),
    "LPUSH": ("-t lpush", 200_000, 1.35),
    "ZADD": ("-t zadd", 100_000, 2.0),
}
FIELDS = b"name mail city plan seen".split()

Figures = dict[str, float]
Servers = dict[str, Node]


class Row(NamedTuple):
    cell: str
    own: float
    other: float
    ratio: float
    target: float
    # The ratio is a cost, so the target is its upper bound.
    is_cost: bool = False


def against_best(cell: str, figures: Figures, target: float, more_is_better: bool = False) -> Row:
    own, others = figures[OWN], [figure for name, figure in figures.items() if name != OWN]
    if more_is_better:
        return Row(cell, own, max(others), own / max(others), target)
    return Row(cell, own, min(others), min(others) / own, target)


def free_row(count: int) -> int:
    """The first of `count` free ports, below those that connections take."""
    for first in random.sample(range(10_000, 30_000), 100):
        with suppress(OSError), ExitStack() as stack:
            for port in range(first, first + count):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
    raise SystemExit("no row of ports is free")


def launch(words: list[object], stack: ExitStack, variables: dict[str, str]) -> Node:
    # The two that follow are for the cores.
    port, quiet = free_row(3), subprocess.DEVNULL
    line, env = list(map(str, [*words, "--port", port])), {**os.environ, **variables}
    process = stack.enter_context(subprocess.Popen(line, stdout=quiet, stderr=quiet, env=env))
    stack.callback(process.kill)
    return Node(process.pid, port)


@contextmanager
def all_servers(
    options: argparse.Namespace, durability: str = "none", peers_sync: bool = True
) -> Iterator[Servers]:
    with ExitStack() as stack:
        servers = {}
        for name in [OWN, *options.peers]:
            folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
            words: list[object] = [options.quoring, "--cores", 1, "--durability", durability]
            if name != OWN:
                words = [Path(PEERS, name), "--bind", "127.0.0.1", "--save", ""]
                words += ["--appendonly", "yes" if durability == "sync" and peers_sync else "no"]
                words += ["--appendfsync", "always", "--auto-aof-rewrite-percentage", 0]
            variables = {"LD_PRELOAD": JEMALLOC} if name.startswith("valkey") else {}
            servers[name] = launch(["taskset", "-c", 0, *words, "--dir", folder], stack, variables)
            connect(servers[name].port).close()
        yield servers


def turn(server: Node, requests: int, load: str, processors: str = "1") -> Figures:
    words = f"taskset -c {processors} redis-benchmark --csv -p {server.port} -n {requests} {load}"
    before = server.cpu_seconds()
    said = subprocess.check_output(words.split(), text=True, stderr=subprocess.DEVNULL)
    cpu_us = 1e6 * (server.cpu_seconds() - before) / requests
    row = next(csv.DictReader(said.splitlines()))
    return {"cpu": cpu_us, "rate": float(row["rps"]), "p50": float(row["p50_latency_ms"])}


def take_turns(servers: Servers, count: int, work: Callable[[Node], Figures]) -> dict[str, Figures]:
    """By the kind of figure, then by server. A first turn warms up."""
    turns: dict[str, list[Figures]] = {name: [] for name in servers}
    for _ in range(count + 1):
        for name in random.sample(list(servers), len(servers)):
            turns[name].append(work(servers[name]))
    return {
        kind: {name: median(one[kind] for one in own[1:]) for name, own in turns.items()}
        for kind in turns[next(iter(servers))][0]
    }


def commands(options: argparse.Namespace) -> Iterator[Row]:
    with all_servers(options) as servers:
        for server in servers.values():
            turn(server, KEYS, f"-c 50 -P 16 -r {KEYS} -d 64 -t set")
        for name, (words, requests, target) in COMMANDS.items():
            work = partial(turn, requests=requests, load=f"-c 50 -P 16 -r {KEYS} -d 64 {words}")
            cpu = take_turns(servers, options.turns, work)["cpu"]
            yield against_best(f"{name}, 50x16: CPU µs", cpu, target)


def large(options: argparse.Namespace) -> Iterator[Row]:
    with all_servers(options) as servers:
        for label, size in (("100 KB", 100_000), ("1 MB", 1_000_000)):
            for test in ("set", "get"):
                load = f"-c 1 -r 100 -d {size} -t {test}"
                work = partial(turn, requests=200_000_000 // size, load=load)
                cpu = take_turns(servers, options.turns, work)["cpu"]
                yield against_best(f"{test.upper()} of {label}: CPU µs", cpu, 1.0)


def durable(options: argparse.Namespace) -> Iterator[Row]:
    with all_servers(options, "sync") as servers:

        def measure(shape: str, requests: int) -> dict[str, Figures]:
            work = partial(turn, requests=requests, load=f"{shape} -r {KEYS} -d 64 -t set")
            return take_turns(servers, options.turns, work)

        deep = measure("-c 50 -P 16", 200_000)
        yield against_best("durable SET, 50x16: requests/s", deep["rate"], 2.0, True)
        yield against_best("durable SET, 50x16: CPU µs", deep["cpu"], 2.0)
        rate = measure("-c 50", 20_000)["rate"]
        yield against_best("durable SET, 50x1: requests/s", rate, 1.1, True)
        yield against_best("durable SET, 1x1: p50 ms", measure("-c 1", 2000)["p50"], 1.4)


def tails(options: argparse.Namespace) -> Iterator[Row]:
    """The second series tells what is left without the disk."""
    yield from tails_with(options, "sync", "")
    yield from tails_with(options, "none", ", no persistence")


def tails_with(options: argparse.Namespace, durability: str, label: str) -> Iterator[Row]:
    """An open loop at half the best peer's peak without pipelines. The peers have no persistence.

    A request that is due does not wait for the reply before it, or the loop would not be open.
    """
    with (
        all_servers(options, durability, False) as servers,
        tempfile.NamedTemporaryFile("r") as file,
    ):

        def stage(server: Node, workload: str, rate: str) -> Figures:
            words = f"taskset -c 1 {options.bench} --at 127.0.0.1:{server.port} -w {workload} -q"
            words += f" --rate {rate} -d 1s --warm-up 200ms --keys 10000 --csv {file.name}"
            words += " -P 1" if rate == "max" else " -P 16"
            subprocess.run(words.split(), stdout=subprocess.DEVNULL, check=True)
            row = next(csv.DictReader(Path(file.name).read_text().splitlines()))
            return {"rate": float(row["per_second"]), "tail": float(row["p99_9_us"]) / 1e3}

        for workload in ("get", "mixed", "set"):
            peak = max(stage(servers[name], workload, "max")["rate"] for name in options.peers)
            work = partial(stage, workload=workload, rate=str(int(peak / 2)))
            tail = take_turns(servers, options.turns, work)["tail"]
            yield against_best(f"`{workload}` at {peak / 2:,.0f}/s{label}: p99.9 ms", tail, 1.0)


def string(number: int) -> tuple[bytes, bytes]:
    return encode(b"SET", b"key:%012d" % number, b"v%015x" % number), b"+OK\r\n"


def small_hash(number: int) -> tuple[bytes, bytes]:
    pairs = [word for field in FIELDS for word in (field, b"v%07x" % number)]
    return encode(b"HSET", b"user:%010d" % number, *pairs), b":5\r\n"


def member(number: int) -> tuple[bytes, bytes]:
    score = b"%d" % (number * 7919 % KEYS)
    return encode(b"ZADD", b"board", score, b"member:%010d" % number), b":1\r\n"


def memory(options: argparse.Namespace) -> Iterator[Row]:
    kinds = [("string of 16 + 16", string, 1.25), ("hash of five fields", small_hash, 1.25)]
    for cell, make, target in [*kinds, ("member of a sorted set", member, 1.4)]:
        talk, grown = list(map(make, range(KEYS))), {}
        with all_servers(options) as servers:
            for name, server in servers.items():
                before = resident_bytes(server.pid)
                expect(server.port, talk)
                grown[name] = (resident_bytes(server.pid) - before) / KEYS
        yield against_best(f"{cell}: bytes", grown, target)


def core_counts(options: argparse.Namespace, stack: ExitStack, *more: object) -> Servers:
    """Quoring with one core, with two, and with two that leave processor 1 to the client."""
    servers = {}
    for name, count, processors in (("1", 1, "0"), ("2", 2, "0,1"), ("shared", 2, "0")):
        words: list[object] = ["taskset", "-c", processors, options.quoring, "--cores", count]
        servers[name] = launch([*words, "--durability", "none", *more], stack, {})
        connect(servers[name].port).close()
    return servers


def cores(options: argparse.Namespace) -> Iterator[Row]:
    with ExitStack() as stack:
        servers = core_counts(options, stack)
        for test, threads in (("set", 2), ("get", 2), ("set", 1), ("get", 1)):
            load = f"-c 50 -P 16 -r {KEYS} -d 64 --threads {threads} -t {test}"
            work = partial(turn, requests=300_000, load=load, processors="0,1")
            cpu = take_turns(servers, options.turns, work)["cpu"]
            cell = f"{test.upper()}, two cores beside one, client threads: {threads}: CPU µs"
            yield Row(cell, cpu["2"], cpu["1"], cpu["2"] / cpu["1"], 1.25, True)
        for test in ("set", "get"):
            load = f"-c 50 -P 16 -r {KEYS} -d 64 -t {test}"
            work = partial(turn, requests=300_000, load=load, processors="1")
            cpu = take_turns(servers, options.turns, work)["cpu"]
            cell = f"{test.upper()}, two cores on one processor beside one: CPU µs"
            yield Row(cell, cpu["shared"], cpu["1"], cpu["shared"] / cpu["1"], 1.25, True)


def whole_pipelines(command: str, server: Node) -> Figures:
    """Two clients at once, each with the keys of one shard at the port of its core."""
    count, requests = int(server.ask("INFO", "server").split("\ncores:")[1].split()[0]), 300_000
    before = server.cpu_seconds()
    with ExitStack() as stack:
        for core, tag in enumerate("ba"):
            words = f"taskset -c 1 redis-benchmark -p {server.port + 1 + core % count} -c 25 -P 16"
            words += f" -n {requests} -r {KEYS // 2} {command} {{{tag}}}:__rand_int__"
            line = words.split() + ["v" * 64] * (command == "SET")
            stack.enter_context(subprocess.Popen(line, stdout=subprocess.DEVNULL))
    return {"cpu": 1e6 * (server.cpu_seconds() - before) / (2 * requests)}


def ports(options: argparse.Namespace) -> Iterator[Row]:
    """Cluster clients at the ports of two cores. Some split each pipeline between them."""
    with ExitStack() as stack:
        flags = "--cluster-enabled yes --cluster-endpoint core --cluster-port-step 1"
        servers = core_counts(options, stack, *flags.split())

        def stage(server: Node, workload: str) -> Figures:
            words = f"taskset -c 1 {options.bench} --at 127.0.0.1:{server.port} -w {workload} -q"
            words += f" -c 50 -d 1s --warm-up 0s --keys {KEYS} --prefix key: --no-load"
            count = int(server.ask("INFO", "server").split("\ncores:")[1].split()[0])
            with tempfile.NamedTemporaryFile("r") as file:
                before = server.cpu_seconds()
                subprocess.check_output([*words.split(), "-P", str(16 * count), "--csv", file.name])
                used_us = 1e6 * (server.cpu_seconds() - before)
                return {"cpu": used_us / float(next(csv.DictReader(file))["per_second"])}

        def rows(cell: str, cpu: Figures) -> Iterator[Row]:
            for name, label in (("2", ""), ("shared", ", one processor")):
                ratio = cpu[name] / cpu["1"]
                yield Row(f"{cell}{label}: CPU µs", cpu[name], cpu["1"], ratio, 1.05, True)

        for test in ("set", "get"):
            cpu = take_turns(servers, options.turns, partial(stage, workload=test))["cpu"]
            yield from rows(f"{test.upper()}, a port for each core, split pipelines", cpu)
        for command in ("SET", "GET"):
            cpu = take_turns(servers, options.turns, partial(whole_pipelines, command))["cpu"]
            yield from rows(f"{command}, a port for each core, whole pipelines", cpu)


def await_write(client: socket.socket) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        client.sendall(b"SET a b\r\n")
        if (reply := client.recv(4096)) == b"+OK\r\n":
            return
        if not reply:
            raise ConnectionError("the node has closed the connection")
    raise SystemExit("no write is acknowledged")


def failover(options: argparse.Namespace) -> Iterator[Row]:
    """From the kill until a client of a follower has written."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
        peers = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
        variables = {"QUORING_CLUSTER_TOKEN": os.urandom(16).hex()}

        def start(node: int) -> Node:
            words: list[object] = [options.quoring, "--cores", 1, "--dir", f"{folder}/{node}"]
            return launch([*words, "--node", node, "--nodes", peers], stack, variables)

        nodes, took = {node: start(node) for node in (1, 2, 3)}, []
        for _ in range(3 * options.turns):
            for each in nodes.values():
                connect(each.port).close()
            # A node that has just started gives no vote.
            time.sleep(1 + random.random() / 10)
            leader = next(node for node, it in nodes.items() if it.ask("ROLE").startswith("master"))
            with connect(nodes[leader % 3 + 1].port) as client, suppress(ConnectionError):
                await_write(client)
                began = time.perf_counter()
                os.kill(nodes[leader].pid, 9)
                await_write(client)
            with connect(nodes[leader % 3 + 1].port) as client:
                await_write(client)
            took.append(time.perf_counter() - began)
            nodes[leader] = start(leader)
        yield Row("failover after kill -9: s", median(took), 0, median(took), 0.25, True)


def restarts(options: argparse.Namespace) -> Iterator[Row]:
    settings = argparse.Namespace(quoring=options.quoring, keys=5 * KEYS, shards=2, binaries=PEERS)
    with tempfile.TemporaryDirectory(dir=options.dir) as work:
        folder = restart.make_quoring(settings, work, "checkpoint")
        starts = {OWN: (restart.quoring(settings, folder, 2), None, folder)}
        for name in options.peers:
            folder = restart.make_peer(settings, work, name, "no")
            starts[name] = (*restart.peer(settings, name, folder, "no"), folder)
        seconds = {
            name: median(
                restart.timed(words, "0,1", variables, source, work, settings.keys)[0]
                for _ in range(3)
            )
            for name, (words, variables, source) in starts.items()
        }
    yield against_best("restart with 5 million keys, two cores: s", seconds, 3)


def main() -> None:
    functions = (commands, large, durable, tails, memory, cores, ports, failover, restarts)
    parts = {it.__name__: it for it in functions}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--bench", default="target/release/quoring-bench")
    parser.add_argument("--peers", nargs="+", default=["redis-7.0", "redis-8.2", "valkey-9.1"])
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--turns", type=int, default=7, help="of each server in a cell")
    parser.add_argument("--dir", help="a folder for the data")
    options = parser.parse_args()
    print("| cell | Quoring | best peer | ratio | target | met |\n" + "| --- " * 6 + "|")
    for row in (row for part in options.only for row in parts[part](options)):
        is_met = row.ratio <= row.target if row.is_cost else row.ratio >= row.target
        own, other = (f"{it:,.0f}" if it >= 1000 else f"{it:.3g}" for it in (row.own, row.other))
        other = other if row.other else ""
        target = f"{'at most ' * row.is_cost}{row.target}"
        cells = [row.cell, own, other, f"{row.ratio:.2f}", target, "yes" if is_met else "no"]
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
