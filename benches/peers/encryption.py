#!/usr/bin/env python3
"""The cost of encryption: CPU a durable write at 50x16, and tunnels at a failover.

at-rest: one core with `--encryption-key`, beside two without. The second of those is a control: its
ratio shows the error of the method. Processes differ by their places in memory and on the disk, so
all three are started anew several times.
links: three nodes, beside those of `--plain`, a program whose links are plain. Then clients of a
follower write once each behind a failover: the time shows what their handshakes cost.

All sides run all the time, and take short turns. Each round of turns gives one ratio.
"""

import argparse
import os
import random
import resource
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles
from typing import NamedTuple

from growth import PATIENCE_S, connect, free_port


class Node(NamedTuple):
    pid: int
    port: int

    def cpu_seconds(self) -> float:
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(path.read_text().split()[0]) for path in threads) / 1e9

    def ask(self, *words: object) -> str:
        line = ["redis-cli", "-p", self.port, *words]
        return subprocess.check_output(list(map(str, line)), text=True)


def start(program: Path, folder: str, stack: ExitStack) -> list[Node]:
    """The leader comes first."""
    peers = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
    variables = {**os.environ, "QUORING_CLUSTER_TOKEN": os.urandom(16).hex()}
    nodes = []
    for node in (1, 2, 3):
        port = free_port()
        words = [program, "--dir", f"{folder}/{node}", "--port", port, "--cores", 1]
        words += ["--node", node, "--nodes", peers, "--election-timeout-ms", 2000]
        process = subprocess.Popen(list(map(str, words)), env=variables, stderr=subprocess.DEVNULL)
        stack.enter_context(process)
        stack.callback(process.kill)
        nodes.append(Node(process.pid, port))
    for each in nodes:
        connect(each.port).close()
    return sorted(nodes, key=lambda each: not each.ask("ROLE").startswith("master"))


def start_alone(program: Path, folder: str, flags: list[str], stack: ExitStack) -> list[Node]:
    port = free_port()
    words = [str(program), "--dir", folder, "--port", str(port), "--cores", "1", *flags]
    process = stack.enter_context(subprocess.Popen(words, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    connect(port).close()
    return [Node(process.pid, port)]


def cpu_us(nodes: list[Node], options: argparse.Namespace) -> float:
    """Of all nodes. The client keeps off the first processor."""
    load = f"redis-benchmark -q -t set -c 50 -P 16 -r 100000 -d {options.bytes} -p {nodes[0].port}"
    words = ["taskset", "-c", "1", *load.split(), "-n", str(options.writes)]
    before = sum(node.cpu_seconds() for node in nodes)
    subprocess.check_output(words, stderr=subprocess.STDOUT)
    return 1e6 * (sum(node.cpu_seconds() for node in nodes) - before) / int(options.writes)


def take_turns(sides: list[list[Node]], options: argparse.Namespace) -> list[list[float]]:
    """For each turn, the CPU of each side. The order of the sides changes."""
    turns = []
    for _ in range(options.turns + 1):
        order = random.sample(range(len(sides)), len(sides))
        used = {place: cpu_us(sides[place], options) for place in order}
        turns.append([used[place] for place in range(len(sides))])
    # The first turn has created the keys.
    return turns[1:]


def print_ratios(turns: list[list[float]], names: list[str]) -> None:
    """The first side is the plain one; `names` are those of the others."""
    print(f"plain: {median(turn[0] for turn in turns):.2f} µs a write")
    for place, name in enumerate(names, 1):
        low, middle, high = quantiles(turn[place] / turn[0] for turn in turns)
        whole = sum(turn[place] for turn in turns) / sum(turn[0] for turn in turns)
        spread = f"quartiles {low:.3f} and {high:.3f}, of sums {whole:.3f}"
        used = median(turn[place] for turn in turns)
        print(f"{name}: {used:.2f} µs; ratio: median {middle:.3f}, {spread}", flush=True)


def write_once(clients: list[socket.socket]) -> None:
    """A client that has found no leader in time asks again."""
    for _ in range(10):
        for client in clients:
            client.sendall(b"SET tunnelled 1\r\n")
        clients = [client for client in clients if client.recv(4096) != b"+OK\r\n"]
    if clients:
        sys.exit(f"{len(clients)} clients cannot write")


def failover_ms(nodes: list[Node], count: int, stack: ExitStack) -> float:
    """From the end of a hand-over until each client of the third node has written."""
    address = ("127.0.0.1", nodes[2].port)
    clients = [socket.create_connection(address, PATIENCE_S) for _ in range(count)]
    for client in clients:
        stack.enter_context(client)
    write_once(clients)
    deadline = time.monotonic() + PATIENCE_S
    while not nodes[1].ask("ROLE").startswith("master"):
        if time.monotonic() > deadline:
            sys.exit("leadership transfer failed")
        nodes[0].ask("FAILOVER", "TO", "127.0.0.1", nodes[1].port)
    began = time.perf_counter()
    write_once(clients)
    return 1e3 * (time.perf_counter() - began)


def at_rest(options: argparse.Namespace, folder: str, stack: ExitStack) -> None:
    Path(folder, "key").write_text(os.urandom(32).hex())
    key = ["--encryption-key", f"file:{folder}/key"]
    turns = []
    for _ in range(options.starts):
        with ExitStack() as running:
            data = running.enter_context(tempfile.TemporaryDirectory(dir=folder))
            kinds = enumerate([[], [], key])
            sides = [start_alone(options.program, f"{data}/{n}", it, running) for n, it in kinds]
            turns += take_turns(sides, options)
    print_ratios(turns, ["control", "encrypted"])


def links(options: argparse.Namespace, folder: str, stack: ExitStack) -> None:
    if not options.plain:
        sys.exit("links needs --plain")
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    plain = start(options.plain, f"{folder}/plain", stack)
    encrypted = start(options.program, f"{folder}/encrypted", stack)
    print_ratios(take_turns([plain, encrypted], options), ["encrypted"])
    for name, nodes in (("plain", plain), ("encrypted", encrypted)):
        took_ms = failover_ms(nodes, options.clients, stack)
        print(f"{name}: {options.clients} clients have written {took_ms:.0f} ms after a failover")


def main() -> None:
    parts = {"at-rest": at_rest, "links": links}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("--program", type=Path, default=Path("target/release/quoring"))
    parser.add_argument("--plain", type=Path, help="links: the program to compare with")
    parser.add_argument("--writes", type=int, default=200_000, help="of a turn")
    parser.add_argument("--turns", type=int, default=20, help="of each side, in each start")
    parser.add_argument("--starts", type=int, default=6, help="at-rest: of each server")
    parser.add_argument("--bytes", type=int, default=64, help="of a value")
    parser.add_argument("--clients", type=int, default=2000, help="links: at the failover")
    parser.add_argument("--dir", help="a folder for the data")
    options = parser.parse_args()
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
        parts[options.part](options, folder, stack)


if __name__ == "__main__":
    main()
